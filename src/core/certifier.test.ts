import assert from 'node:assert/strict'
import test from 'node:test'
import { createCertifier } from './certifier.ts'
import type { Certifier, CertifierOptions, CertificationResult } from './certifier.ts'
import { AllwriteError, InvariantError } from './errors.ts'
import { decodeEntry, encodeEntry } from './entry.ts'
import { incarnation, nodeId, position, xid, type Position } from './ids.ts'
import { fc } from './testing/property.ts'
import { keyBytes, KeyFlag } from './writeset.ts'
import type { Entry, GroupEntry, WritesetRecord } from './writeset.ts'

interface ModelKey {
  readonly hash: number
  readonly tag: number
}

/**
 * A naive reference model that applies the rules to the whole history. It is slow and shares no code with the
 * certifier.
 */
const createModel = (window: number) => {
  const waits: Readonly<Record<string, boolean>> = {
    '03': true, '30': true, '12': true, '21': true, '13': true, '31': true, '22': true, '23': true, '32': true, '33': true,
  } // prettier-ignore
  const committed: { at: number; node: number; keys: readonly ModelKey[] }[] = []
  const newest = new Map<number, number>()
  return (at: number, entry: Entry): string[] => {
    if (entry.kind === 'fence') newest.set(entry.node, Math.max(entry.incarnation, newest.get(entry.node) ?? 0))
    if (entry.kind !== 'group') return []
    const before = [...committed]
    return entry.records.map((record) => {
      if (newest.get(entry.node) !== entry.incarnation) return 'void'
      if (record.late >= at || record.early > record.late) return 'void'
      const keys = unpack(record.keys)
      if (keys.length > 0 && record.early < at - window) return 'too_old'
      for (const [i, key] of keys.entries()) {
        let best: { at: number; node: number } | undefined
        for (const earlier of before) {
          for (const held of earlier.keys) {
            const early = (held.tag & 4) !== 0 || ((key.tag & 4) !== 0 && (key.tag & 16) === 0)
            const read = early ? record.early : record.late
            if (held.hash === key.hash && waits[`${key.tag & 3}${held.tag & 3}`] === true && earlier.at > read)
              best = earlier
          }
        }
        if (best !== undefined) return `key ${i} n${best.node} ${best.at}`
      }
      committed.push({ at, node: entry.node, keys: keys.filter((key) => (key.tag & 8) === 0) })
      return 'commit'
    })
  }
}

const unpack = (bytes: Uint8Array): ModelKey[] => {
  const keys: ModelKey[] = []
  for (let at = 0; at < bytes.length; at += keyBytes) keys.push({ hash: bytes[at + 7]!, tag: bytes[at + 8]! })
  return keys
}

const say = (verdict: CertificationResult): string => {
  if (verdict.kind === 'commit') return 'commit'
  const { reason, keyIndex, winner, position } = verdict.conflict
  return reason === 'certification' ? `key ${keyIndex} n${winner} ${position}` : reason
}

const keyArbitrary = fc.record({
  hash: fc.nat({ max: 9 }),
  mode: fc.nat({ max: 3 }),
  flags: fc.constantFrom(0, 0, 0, 4, 8, 12, 20),
})
const recordArbitrary = fc.record({
  keys: fc.array(keyArbitrary, { maxLength: 4 }),
  lateAge: fc.nat({ max: 6 }),
  earlyAge: fc.nat({ max: 12 }),
})
const entryArbitrary = fc.record({
  kind: fc.constantFrom('group', 'group', 'group', 'group', 'fence', 'chunk'),
  node: fc.integer({ min: 1, max: 3 }),
  incarnation: fc.constantFrom(1, 1, 1, 2, 3),
  records: fc.array(recordArbitrary, { minLength: 1, maxLength: 3 }),
})
const historyArbitrary = fc.array(entryArbitrary, { maxLength: 120 }).map((specs) => {
  const fences = [1, 2, 3].map((node) => ({ kind: 'fence', node, incarnation: 1, records: [] as never[] }))
  return [...fences, ...specs].map((spec, i): Entry => {
    const id = { node: nodeId(spec.node), incarnation: incarnation(spec.incarnation), number: i }
    if (spec.kind === 'fence') return { ...id, kind: 'fence' }
    if (spec.kind === 'chunk') return { ...id, kind: 'chunk', transaction: 0, index: 0, bytes: new Uint8Array(1) }
    const at = i + 1
    const records = spec.records.map((r): WritesetRecord => {
      const late = Math.max(0, at - r.lateAge)
      return {
        xid: xid(1n),
        early: position(Math.max(0, late - r.earlyAge)),
        late: position(late),
        schemaChange: false,
        keys: Uint8Array.from(r.keys.flatMap((k) => [0, 0, 0, 0, 0, 0, 0, k.hash, k.mode | k.flags])),
        changes: { kind: 'inline', bytes: new Uint8Array(0) },
      }
    })
    return { ...id, kind: 'group', records }
  })
})

const judgeAll = (certifier: Certifier, history: readonly Entry[]): string[][] =>
  history.map((entry, i) => certifier.certify(position(i + 1), entry).map(say))

test('the certifier returns the same results as the naive model', async () => {
  const seen = new Set<string>()
  await fc.assert(
    fc.property(historyArbitrary, fc.integer({ min: 1, max: 20 }), (history, window) => {
      const model = createModel(window)
      const expected = history.map((entry, i) => model(i + 1, entry))
      for (const verdict of expected.flat()) seen.add(verdict.replace(/ .*/, ''))
      assert.deepEqual(judgeAll(createCertifier({ window }), history), expected)
    }),
    { numRuns: 400 },
  )
  assert.deepEqual([...seen].sort(), ['commit', 'key', 'too_old', 'void'])
})

test('records renewed by their origin node get the same results as with an unbounded window', async () => {
  const seen = new Set<string>()
  const withoutWinner = (verdict: string): string => verdict.replace(/^key .*/, 'key')
  await fc.assert(
    fc.property(historyArbitrary, fc.integer({ min: 6, max: 12 }), fc.nat({ max: 2 }), (history, window, behind) => {
      const endless = createModel(Infinity)
      const open = (): Position[] =>
        history
          .slice(origin.position)
          .flatMap((entry) => (entry.kind === 'group' ? entry.records.map((r) => r.early) : []))
      const origin: Certifier = createCertifier({ window, open })
      const other = createCertifier({ window })
      const appended: Entry[] = []
      for (const [i, entry] of history.entries()) {
        // Other entries are ordered in between, and the origin node has not read them when it appends.
        while (origin.position < i - behind) origin.certify(position(origin.position + 1), appended[origin.position]!)
        const expected = endless(i + 1, entry).map(withoutWinner)
        const renewed = entry.kind === 'group' ? entry.records.map((record) => origin.renew(record)) : []
        const records = renewed.flatMap((one) => (one.kind === 'append' ? [one.record] : []))
        appended.push(entry.kind === 'group' ? { ...entry, records } : entry)
        const verdicts = [...other.certify(position(i + 1), appended[i]!)]
        for (const [r, one] of renewed.entries()) {
          const told = withoutWinner(say(one.kind === 'abort' ? one : verdicts.shift()!))
          if (expected[r] === 'void') assert.notEqual(told, 'commit')
          else assert.equal(told, expected[r])
          if ((entry as GroupEntry).records[r]!.early < i - window) seen.add(`${one.kind} ${told}`)
        }
      }
    }),
    { numRuns: 400 },
  )
  for (const kind of ['append commit', 'append key', 'abort key']) assert(seen.has(kind), kind)
})

const keyOf = (hash: number): Uint8Array => Uint8Array.of(0, 0, 0, 0, 0, 0, hash >> 8, hash & 255, 3)
const recordOf = (hash: number, read: number): WritesetRecord => ({
  xid: xid(1n),
  early: position(read),
  late: position(read),
  schemaChange: false,
  keys: keyOf(hash),
  changes: { kind: 'inline', bytes: new Uint8Array(0) },
})
/** Returns a certifier with a history in which the entry at position n writes key n. */
const behind = (entries: number, options: CertifierOptions): Certifier => {
  const certifier = createCertifier({ window: 10, ...options })
  const id = { node: nodeId(2), incarnation: incarnation(1), number: 0 }
  certifier.certify(position(1), { ...id, kind: 'fence' })
  for (let at = 2; at <= entries; at++)
    certifier.certify(position(at), { ...id, kind: 'group', records: [recordOf(at, at - 1)] })
  return certifier
}
const open = (): Position[] => [position(5)]

test('a long transaction aborts on a conflict far older than the window, and only on a conflict', () => {
  const certifier = behind(1000, { open })
  assert.deepEqual(certifier.renew(recordOf(6, 5)), {
    kind: 'abort',
    conflict: { reason: 'certification', keyIndex: 0, winner: undefined, position: 6 },
  })
  assert.deepEqual(certifier.renew(recordOf(5, 5)), { kind: 'append', record: recordOf(5, 1000) })
})

test('a large record can pass its chunks, but aborts once its first chunk has left the window', () => {
  for (const [first, outcome] of [
    [995, 'commit'],
    [500, 'abort'],
  ] as const) {
    const certifier = behind(1000, { open })
    const at = position(first)
    const changes = { kind: 'chunked', transaction: 1, chunks: 1, first: at, last: at, byteLength: 1 } as const
    const record = { ...recordOf(5, 1000), changes }
    assert.deepEqual(certifier.renew({ ...recordOf(5, 5), changes }), { kind: 'append', record })
    const id = { node: nodeId(2), incarnation: incarnation(1), number: 0 }
    assert.equal(certifier.certify(position(1001), { ...id, kind: 'group', records: [record] })[0]!.kind, outcome)
  }
})

test('a record that was kept alive commits until its last chunk has left the window, with or without keys', () => {
  for (const keys of [recordOf(5, 1000).keys, new Uint8Array(0)]) {
    const outcomeWith = (last: (lowWaterMark: number) => number): string => {
      const certifier = behind(1000, { open })
      const changes = {
        kind: 'chunked',
        transaction: 1,
        chunks: 2,
        first: position(5),
        byteLength: 1,
        isKeptAlive: true,
      } as const
      const record = {
        ...recordOf(5, 1000),
        keys,
        changes: { ...changes, last: position(last(certifier.lowWaterMark)) },
      }
      const id = { node: nodeId(2), incarnation: incarnation(1), number: 0 }
      const entry = decodeEntry(id, encodeEntry({ ...id, kind: 'group', records: [record] }))
      return certifier.certify(position(1001), entry)[0]!.kind
    }
    assert.deepEqual([outcomeWith((mark) => mark + 1), outcomeWith((mark) => mark)], ['commit', 'abort'])
  }
})

test('with recalled keys, a transaction from before the horizon gets the same result as with all history', async () => {
  await fc.assert(
    fc.property(historyArbitrary, fc.integer({ min: 1, max: 8 }), fc.nat(), (history, window, cut) => {
      const early = position(cut % (history.length + 1))
      const isOwn = ({ node }: { node: number }): boolean => node === 1
      const [whole, short] = [
        createCertifier({ window, isOwn, open: () => [early] }),
        createCertifier({ window, isOwn }),
      ]
      const results = history.map((entry, i) => whole.certify(position(i + 1), entry))
      judgeAll(short, history)
      for (const old of history.flatMap((entry) => (entry.kind === 'group' ? entry.records : [])).slice(-3)) {
        const record = { ...old, early, late: position(Math.min(history.length, early + (cut % 3))) }
        const recalled = short.recall(record.keys, early)
        for (let at = early; !short.retains(recalled.through); at++) {
          const aborted = results[at]!.flatMap(({ kind }, i) => (kind === 'abort' ? [i] : []))
          recalled.add(position(at + 1), history[at]!, aborted)
        }
        const ordered = { bytes: record.keys.length, includesReads: true }
        assert.deepEqual(short.renew(record, recalled), whole.renew(record))
        assert.deepEqual(short.exempt(record, ordered, recalled), whole.exempt(record, ordered))
      }
    }),
    { numRuns: 300 },
  )
})

test('history beyond the window is retained only for open transactions and only up to the limit', () => {
  for (const options of [{ open, keptMax: 100 }, {}]) {
    const certifier = behind(1000, options)
    assert.deepEqual(certifier.renew(recordOf(6, 5)), { kind: 'append', record: recordOf(6, 5) })
    assert(certifier.size().slots < 200)
  }
})

test('a node restored from one window and the fences certifies like a node that read everything (RULES 9)', async () => {
  await fc.assert(
    fc.property(historyArbitrary, fc.integer({ min: 1, max: 15 }), fc.nat({ max: 120 }), (history, window, cut) => {
      const from = cut % (history.length + 1)
      const old = createCertifier({ window })
      const verdicts = history.map((entry, i) => old.certify(position(i + 1), entry))
      const oldAtCut = createCertifier({ window })
      judgeAll(oldAtCut, history.slice(0, from))
      const after = position(Math.max(0, from - window))
      const late = createCertifier({ window, after, fences: oldAtCut.fences() })
      history.forEach((entry, i) => {
        if (i < after) return
        const aborted = verdicts[i]!.flatMap((verdict, index) => (verdict.kind === 'abort' ? [index] : []))
        if (i < from) late.restore(position(i + 1), entry, aborted)
        else assert.deepEqual(late.certify(position(i + 1), entry), verdicts[i])
      })
      assert.deepEqual(late.fences(), old.fences())
    }),
    { numRuns: 300 },
  )
})

test('a gap, a repeated position and a restore after judge each fail an assertion', () => {
  const fence: Entry = { kind: 'fence', node: nodeId(1), incarnation: incarnation(1), number: 0 }
  assert.throws(() => createCertifier().certify(position(2), fence), InvariantError)
  const certifier = createCertifier()
  certifier.certify(position(1), fence)
  assert.throws(() => certifier.certify(position(1), fence), InvariantError)
  assert.throws(() => certifier.restore(position(2), fence, []), InvariantError)
})

test('a record whose read position precedes the available history throws, while later ones are certified', () => {
  const id = { node: nodeId(1), incarnation: incarnation(1), number: 0 }
  const group = (early: number, late: number): Entry => ({
    kind: 'group',
    ...id,
    records: [
      {
        xid: xid(1n),
        early: position(early),
        late: position(late),
        schemaChange: false,
        keys: new Uint8Array(9),
        changes: { kind: 'inline', bytes: new Uint8Array(0) },
      },
    ],
  })
  const cut = () => {
    const certifier = createCertifier({ window: 5, after: position(10) })
    certifier.certify(position(11), { kind: 'fence', ...id })
    return certifier
  }
  assert.deepEqual(cut().certify(position(12), group(10, 11)), [{ kind: 'commit' }])
  assert.throws(
    () => cut().certify(position(12), group(9, 11)),
    (error) => error instanceof AllwriteError && error.code === 'position_trimmed',
  )
})

test('an unknown version of the rules is rejected', () => {
  assert.throws(
    () => createCertifier({ version: 2 }),
    (error) => error instanceof AllwriteError && error.code === 'unsupported',
  )
})

test('the floor is the lowest early position that can still commit', () => {
  const certifier = createCertifier({ window: 2 })
  const id = { node: nodeId(1), incarnation: incarnation(1), number: 0 }
  for (let at = 1; at <= 5; at++) certifier.certify(position(at), { ...id, kind: 'fence' })
  const group = (early: number): GroupEntry => ({
    ...id,
    kind: 'group',
    records: [
      {
        xid: xid(1n),
        early: position(early),
        late: certifier.position,
        schemaChange: false,
        keys: Uint8Array.from([0, 0, 0, 0, 0, 0, 0, 1, KeyFlag.early]),
        changes: { kind: 'inline', bytes: new Uint8Array(0) },
      },
    ],
  })
  assert.equal(certifier.lowWaterMark, 4)
  assert.deepEqual(certifier.certify(position(6), group(certifier.lowWaterMark)).map(say), ['commit'])
  assert.deepEqual(certifier.certify(position(7), group(certifier.lowWaterMark - 1)).map(say), ['too_old'])
})

test('conflicts are found across position 2^32', () => {
  const start = 2 ** 32 - 2
  const [node, first] = [nodeId(1), incarnation(1)]
  const certifier = createCertifier({
    after: position(start),
    fences: [{ node, incarnation: first, position: position(1) }],
  })
  /** Certifies an update of one row at `start + at` by a transaction that read at `start + read`. */
  const update = (at: number, read: number): string[] => {
    const record: WritesetRecord = {
      xid: xid(1n),
      early: position(start + read),
      late: position(start + read),
      schemaChange: false,
      keys: Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 7, 3),
      changes: { kind: 'inline', bytes: new Uint8Array() },
    }
    return certifier
      .certify(position(start + at), { kind: 'group', node, incarnation: first, number: at, records: [record] })
      .map(say)
  }
  assert.deepEqual([update(1, 0), update(2, 0), update(3, 2), update(4, 1), update(5, 3)].flat(), [
    'commit',
    `key 0 n1 ${start + 1}`,
    'commit',
    `key 0 n1 ${start + 3}`,
    'commit',
  ])
})

test('a node exempts its record exactly if only its own records conflict with it', async () => {
  const seen = new Set<string>()
  await fc.assert(
    fc.property(historyArbitrary, fc.array(keyArbitrary, { maxLength: 4 }), fc.nat({ max: 12 }), (all, keys, age) => {
      const history = all.map((entry) => ({ ...entry, incarnation: incarnation(1) }))
      const isOwn = ({ node }: Pick<Entry, 'node'>) => node === 1
      const certifier = createCertifier({ window: 1000, isOwn })
      const verdicts = judgeAll(certifier, history)
      const record = {
        ...recordOf(0, Math.max(0, history.length - age)),
        keys: Uint8Array.from(
          keys.flatMap((k) => [0, 0, 0, 0, 0, 0, 0, k.hash, k.mode | (k.flags & ~KeyFlag.checkOnly)]),
        ),
      }
      const next = (one: WritesetRecord): GroupEntry => ({ ...history[0]!, kind: 'group', records: [one] })
      // The history in which only the other nodes' records have committed.
      const model = createModel(1000)
      history.forEach((entry, i) => {
        const committed = (_: unknown, r: number) => !isOwn(entry) && verdicts[i]![r] === 'commit'
        model(i + 1, entry.kind === 'group' ? { ...entry, records: entry.records.filter(committed) } : entry)
      })
      const commits = model(history.length + 1, next(record))[0] === 'commit'
      const exempted = certifier.exempt(record, { bytes: record.keys.length, includesReads: false })
      assert.equal(certifier.certify(position(history.length + 1), next(exempted))[0]!.kind === 'commit', commits)
      seen.add(`${exempted !== record} ${commits}`)
    }),
    { numRuns: 400 },
  )
  assert.deepEqual([...seen].sort(), ['false false', 'false true', 'true true'])
})

test('unconfirmed reads, conditions and concurrent DDL are never exempted', () => {
  const id = { node: nodeId(1), incarnation: incarnation(1), number: 0 }
  const isExempted = (
    earlier: WritesetRecord,
    record: WritesetRecord,
    bytes = keyBytes,
    includesReads = false,
  ): boolean => {
    const certifier = createCertifier({ isOwn: () => true })
    certifier.certify(position(1), { ...id, kind: 'fence' })
    certifier.certify(position(2), { ...id, kind: 'group', records: [earlier] })
    return certifier.exempt(record, { bytes, includesReads }) !== record
  }
  const write = recordOf(7, 1)
  assert.equal(isExempted(write, write), true)
  assert.equal(isExempted({ ...write, schemaChange: true }, write), false)
  const backfill = { ...write, schemaChange: true, keys: write.keys.with(8, 3 | KeyFlag.early) }
  assert.equal(isExempted(backfill, write), false)
  assert.equal(isExempted(backfill, { ...write, late: position(2) }), true, 'it was captured after the DDL')
  assert.equal(isExempted(backfill, { ...write, late: position(2), schemaChange: true }), false)
  assert.equal(isExempted(write, write, 0), false)
  const read = { ...write, keys: write.keys.with(8, 3 | KeyFlag.early | KeyFlag.checkOnly) }
  assert.equal(isExempted(write, read), false)
  assert.equal(isExempted(write, read, keyBytes, true), true)
})
