import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { nodeId, position, type NodeId } from '../../../../core/ids.ts'
import type { BucketSum, Digest, Failure, Request, Target, Task } from '../messages.ts'
import { createThrottle } from '../scan/throttle.ts'
import { checkTargets } from './check.ts'
import { correctByKey, correctGroup, type Side } from './compare.ts'
import { conclude, noFindings, type Findings } from './findings.ts'
import { batchesOf } from './inventory.ts'
import type { Members } from './members.ts'
import { trackQuarantines } from './quarantines.ts'

const table: Target = { kind: 'table', name: 'public.t' }
const nodes = [1, 2, 3].map(nodeId)

/** Spreads the bits of a row, which is a number here. */
const hashOf = (row: number): bigint => {
  const mixed = BigInt.asUintN(64, BigInt(row) * 0x9e37_79b9_7f4a_7c15n)
  return BigInt.asIntN(64, mixed ^ (mixed >> 29n))
}
const bucketOf = (row: number, bits: number): string =>
  String(bits === 64 ? hashOf(row) : BigInt.asUintN(bits, hashOf(row)))

const sumsOf = (rows: readonly number[], { bits, within }: Extract<Task, { type: 'summarize' }>): BucketSum[] => {
  const wanted = new Set(within?.buckets)
  const sums = new Map<string, BucketSum>()
  for (const row of rows.filter((one) => within === undefined || wanted.has(bucketOf(one, within.bits)))) {
    const [bucket, count, sum] = sums.get(bucketOf(row, bits)) ?? [bucketOf(row, bits), 0, '0']
    sums.set(bucket, [bucket, count + 1, String(BigInt.asUintN(64, BigInt(sum) + hashOf(row)))])
  }
  return [...sums.values()].toSorted(([one], [other]) => (one < other ? -1 : 1))
}

/** Checks a table on three simulated nodes. @param distort changes the digest that a node returns in a round */
const check = async (
  contents: readonly (readonly number[])[],
  distort: (digest: Digest, node: NodeId, round: number) => Digest | Failure = (digest) => digest,
) => {
  const data = new Map(nodes.map((node, index) => [node, contents[index] ?? []]))
  const quarantined: string[] = []
  let round = 0
  let bucketsMax = 0
  const execute = (node: NodeId, task: Task): unknown => {
    const rows = data.get(node) ?? []
    if (task.type === 'summarize') {
      const sums = sumsOf(rows, task)
      bucketsMax = Math.max(bucketsMax, sums.length)
      return [distort({ sums, isDisturbed: false }, node, round)]
    }
    if (task.type === 'fetch') {
      const hashes = new Set(task.hashes)
      const found = [...new Set(rows.filter((row) => hashes.has(String(hashOf(row)))))].map((row) => ({
        hash: String(hashOf(row)),
        key: String(row),
        values: [String(row)],
        ctids: rows.flatMap((other, at) => (other === row ? [String(at)] : [])).slice(0, task.copiesMax),
      }))
      return { columns: ['id'], rows: found }
    }
    ok(task.type === 'repair')
    const { extra, missing, isComplete } = task.difference
    const kept = rows.filter((_, at) => !extra.some(({ ctids }) => ctids.includes(String(at))))
    const added = missing.flatMap(({ key, copies }) => Array<number>(copies).fill(Number(key)))
    if (isComplete) data.set(node, [...kept, ...added])
    return { file: 'file', isRepairable: isComplete }
  }
  const members: Members = {
    all: nodes,
    active: nodes,
    dropped: new Map(),
    drop: () => undefined,
    notify: () => undefined,
    ask(node, type, fields) {
      const request = { type, ...fields } as Request
      if (request.type === 'quarantine') quarantined.push(`n${node}: ${request.labels.length}`)
      return Promise.resolve((request.type === 'work' ? { result: execute(node, request.task as Task) } : {}) as never)
    },
  }
  const findings = noFindings()
  await checkTargets(
    {
      run: 1,
      database: 'shop',
      pace: 'fast',
      trust: undefined,
      members,
      findings,
      quarantines: trackQuarantines(members, 1, new Map()),
      append: () => Promise.resolve(position(++round)),
      now: () => 0,
      signal: new AbortController().signal,
      onProgress: () => undefined,
    },
    [table],
  )
  const [difference] = findings.differences.values()
  const actions = difference?.repairs.map(({ node, action }) => `${node} ${action}`)
  return { findings, difference, actions, quarantined, data, bucketsMax }
}

const range = (count: number, first = 0): number[] => Array.from({ length: count }, (_, index) => first + index)

test('a difference that only one round finds is no alarm', async () => {
  const { findings, quarantined } = await check([[1], [1], [1]], (digest, node, round) =>
    node === 3 && round === 1 ? { ...digest, sums: [] } : digest,
  )
  deepEqual([findings.differences.size, findings.notChecked, quarantined], [0, [], []])
})

test('a difference in rounds that DDL has disturbed is no alarm', async () => {
  const { findings, quarantined } = await check([[1], [1], [1]], (digest, node, round) =>
    node === 3 && round <= 3 ? { sums: [], isDisturbed: true } : digest,
  )
  deepEqual([findings.differences.size, findings.notChecked, quarantined], [0, [], []])
})

test('a node that cannot read a table is reported as not checked, and does not vote', async () => {
  const { findings, difference, quarantined } = await check([[1], [2], [1]], (digest, node) =>
    node === 3 ? { failure: 'invalid page', isPermanent: true } : digest,
  )
  deepEqual(findings.notChecked, [{ node: 'n3', database: 'shop', object: table.name, reason: 'invalid page' }])
  deepEqual([difference?.groups, difference?.repairs, quarantined], [[['n1'], ['n2']], [], []])
})

test('surplus and missing copies of equal rows are repaired', async () => {
  const { actions, quarantined, data } = await check([
    [1, 2, 2, 2],
    [1, 1, 1, 2],
    [2, 2, 1, 2],
  ])
  deepEqual([actions, quarantined], [['n2 repaired'], ['n2: 1', 'n2: 0']])
  deepEqual(
    data.get(nodeId(2))?.toSorted((one, other) => one - other),
    [1, 2, 2, 2],
  )
})

test('nodes that are wrong about different rows are outvoted row by row', async () => {
  const { actions, data } = await check([[1, 2], [1, 2, 3], [2]])
  deepEqual(actions, ['n2 repaired', 'n3 repaired'])
  deepEqual(data.get(nodeId(3)), [2, 1])
})

test('a row that two nodes have with different values is not outvoted by a node that lacks it', () => {
  const side = (...hashes: string[]): Side => ({
    columns: ['id', 'v'],
    rows: hashes.map((hash) => ({ hash, key: '(id)=(1)', values: [], ctids: [] })),
    sums: hashes.map((hash) => [hash, 1, hash]),
  })
  const sides = [side('1'), side('2'), side()].map((one, index) => [nodeId(index + 1), one] as const)
  deepEqual(correctByKey(new Map(sides), 3), [])
})

test('if many rows differ, the messages stay bounded and the node stays quarantined', async () => {
  const rows = range(20_000)
  const { actions, difference, quarantined, bucketsMax } = await check([range(20_000, 10_000), rows, rows])
  deepEqual([actions, quarantined, difference?.sampleKeys.length], [['n1 rebuild'], ['n1: 1'], 10])
  ok(bucketsMax <= 4_096)
})

test('a majority needs more than half of all nodes, and takes precedence over a trusted node', () => {
  const [one, two, three] = [nodeId(1), nodeId(2), nodeId(3)]
  deepEqual(correctGroup([[one, two], [three]], 3, three), [one, two])
  equal(correctGroup([[one, two], [three]], 4), undefined)
  deepEqual(correctGroup([[one, two], [three]], 4, three), [three])
})

test('the last node in service is never quarantined', async () => {
  const quarantines = trackQuarantines({ active: nodes, ask: () => Promise.resolve({} as never) }, 1, new Map())
  const added: boolean[] = []
  for (const node of nodes) added.push(await quarantines.add(node, `table ${node}`))
  deepEqual(added, [true, true, false])
})

test('an unresolved object stays in the summary until all nodes are checked for it', () => {
  const time = new Date(0).toISOString()
  const unresolved = ['table a', 'table b', 'index c']
  const earlier = { outcome: 'different', finishedAt: time, differences: 3, nodesNotChecked: [], unresolved } as const
  const after = (findings: Partial<Findings>, options: object) =>
    conclude(
      { ...noFindings(), ...findings },
      { position: 1, startedAt: time, finishedAt: time, nodes: ['n1'], options, isFinished: true },
      { ...earlier, fullRunAt: null, completeAt: null },
    ).summary.unresolved
  deepEqual(after({ checked: new Set(['table a']) }, { database: 'shop' }), ['table b', 'index c'])
  deepEqual(after({ notChecked: [{ node: 'n2', reason: 'it did not respond' }] }, {}), unresolved)
  deepEqual(after({}, {}), ['index c'])
  deepEqual(after({}, { amcheck: true }), [])
})

test('small tables share a round, and a large table has its own', () => {
  const relations = [1, 1, 100, 1, 40, 40].map((mebibytes, index) => ({
    name: `t${index}`,
    bytes: mebibytes * 2 ** 20,
  }))
  deepEqual(
    batchesOf(relations).map((batch) => batch.map(({ name }) => name)),
    [['t0', 't1'], ['t2'], ['t3', 't4'], ['t5']],
  )
})

test('after a burst, the nodes of a machine share 8% of its CPU time, unless a snapshot is old', () => {
  const throttle = createThrottle(4, 2)
  const sleeps = [throttle('usual', 2_000, 0), throttle('usual', 10, 0), throttle('usual', 10, 3_600_000)]
  deepEqual([...sleeps.map(Math.round), throttle('urgent', 10, 0), throttle('fast', 10, 0)], [0, 240, 10, 10, 0])
})
