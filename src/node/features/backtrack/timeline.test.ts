import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encodeEntry } from '../../../core/entry.ts'
import { incarnation, nodeId, position, xid } from '../../../core/ids.ts'
import { createRandom, testSeed } from '../../../core/testing/random.ts'
import { authorMessage } from '../../capture/old-values.ts'
import type { TimeReader } from '../../feature-api.ts'
import { resolveBacktrackTarget } from './timeline.ts'

const recordAt = (ms: number) => {
  const message = authorMessage({ ms, user: 'app' })
  const changes = { kind: 'inline', bytes: Buffer.from([0, 0, 0, message.length, ...message]) } as const
  return { xid: xid(9n), early: position(0), late: position(0), schemaChange: false, keys: new Uint8Array(), changes }
}

/** Returns a function that resolves a time in a journal whose entries have records with these timestamps. */
function resolverFor(entries: readonly (readonly number[])[]): (ms: number) => Promise<number> {
  const id = { node: nodeId(1), incarnation: incarnation(1), number: 1 }
  const payloads = entries.map((times) =>
    encodeEntry(times.length === 0 ? { ...id, kind: 'fence' } : { ...id, kind: 'group', records: times.map(recordAt) }),
  )
  function* read(from: number, { to }: { to: number }) {
    for (let at = from; at <= to; at++) yield [{ id, position: at, payload: payloads[at - 1] }]
  }
  const range = { earliest: position(0), ms: 0, because: 'window', latest: position(entries.length) } as const
  return (ms) => resolveBacktrackTarget({ journal: { read } } as unknown as TimeReader, { ms }, range)
}

test('a time resolves to a position before every later commit, although commits overtake each other', async () => {
  const random = createRandom(testSeed())
  const entries = Array.from({ length: 3_000 }, (_, at) =>
    Array.from({ length: random.int(3) }, () => 10_000 + at * 2 - random.int(random.pick([1, 20, 900]))),
  )
  const resolve = resolverFor(entries)
  for (let round = 0; round < 50; round++) {
    const ms = 10_000 + random.int(6_100)
    const at = await resolve(ms)
    const [kept, undone] = [entries.slice(0, at).flat(), entries.slice(at)]
    assert.ok(Math.max(...kept) <= ms, 'no later commit is kept')
    const first = undone.find((times) => times.length > 0)
    assert.ok(first === undefined || Math.max(...first) > ms, 'the first commit that is undone is a later one')
  }
})

test('a later commit is undone, however many earlier ones it has overtaken', async () => {
  const ms = 10 * 3_600_000
  for (const [count, ageMs] of [
    [20_000, 59_000],
    [3_000, ms / 2],
  ] as const) {
    const overtaken = Array.from({ length: count }, () => [ms - ageMs])
    assert.equal(await resolverFor([[ms - 1], [ms + 1], ...overtaken, [ms + 2]])(ms), 1)
  }
})

test('a wrong clock of more than an hour ago does not move the target', async () => {
  const hour = 3_600_000
  const entries = [[1], [100 * hour], [2], [3], [4], [5 * hour], [5 * hour + 10], [5 * hour + 20]]
  assert.equal(await resolverFor(entries)(5 * hour + 15), 7)
})
