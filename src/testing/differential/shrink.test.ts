import assert from 'node:assert/strict'
import { test } from 'node:test'
import { generateHistory } from './generate.ts'
import { formatHistory, type History } from './history.ts'
import { shrink } from './shrink.ts'

const without = (omit: readonly string[]): History =>
  generateHistory(1, { nodes: 2, only: ['xml', 'delete', 'apply-worker'], omit })
const original = without([])

/** Shrinks the history, and counts the runs. */
const shrinkWith = async (
  fails: (script: string) => boolean,
  attemptsMax: number,
): Promise<{ history: History; runs: number }> => {
  let runs = 0
  const history = await shrink(original, {
    without,
    attemptsMax,
    fails: (candidate) => {
      runs += 1
      return Promise.resolve(fails(formatHistory(candidate)))
    },
  })
  return { history, runs }
}

const deletesXml = (script: string): boolean => /CREATE TABLE t .*c_xml[^]*DELETE FROM t/.test(script)

test('a history shrinks to the statements and columns that its failure needs', async () => {
  const { history } = await shrinkWith(deletesXml, 100)
  const [create = '', remove = '', ...rest] = history.steps.flatMap(({ statements }) =>
    statements.map(({ sql }) => sql),
  )
  assert.match(create, /^CREATE TABLE t \(id int NOT NULL, n int NOT NULL, pad text, c_xml xml(?:\[\])?\)$/)
  assert.match(remove, /^DELETE FROM t/)
  assert.deepEqual([...rest, ...history.settings], [])
})

test('the shrinker stops at its limit, with a history that still fails', async () => {
  const { history, runs } = await shrinkWith(deletesXml, 3)
  assert.equal(runs, 3)
  assert(deletesXml(formatHistory(history)))
  assert(history.steps.length < original.steps.length)
})

test('if no smaller history fails, the shrinker returns the original', async () => {
  assert.deepEqual((await shrinkWith(() => false, 100)).history, original)
})
