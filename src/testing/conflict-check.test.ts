import assert from 'node:assert/strict'
import { test } from 'node:test'
import { conflictsOfSoleWriter } from './conflict-check.ts'

const conflict = 'allwrite_conflicts_total{node="n1",database="a",table="schema",reason="certification"} 10'
const withCommits = (database: string, count: number): string =>
  `${conflict}\nallwrite_transactions_committed_total{node="n2",database="${database}"} ${count}\n`

test('conflicts are reported only if no second node has written', () => {
  assert.deepEqual(conflictsOfSoleWriter('', withCommits('a', 0)), [conflict])
  assert.deepEqual(conflictsOfSoleWriter('', withCommits('a', 10)), [])
  assert.deepEqual(conflictsOfSoleWriter('', withCommits('b', 10), 'a'), [conflict])
  assert.deepEqual(conflictsOfSoleWriter('', withCommits('b', 10), 'b'), [])
})

test('new retries and replays are reported, but not those of earlier files', () => {
  const retries = 'allwrite_retries_total{node="n1",database="a"}'
  const replays = 'allwrite_proxy_masked_conflicts_total{endpoint="cluster"}'
  const after = `${conflict}\n${retries} 1\n${replays} 5\n`
  assert.deepEqual(conflictsOfSoleWriter(`${conflict}\n${replays} 3\n`, after, 'a'), [`${retries} 1`, `${replays} 2`])
})
