import { deepEqual, equal, match, ok, rejects, throws } from 'node:assert/strict'
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { setMachineAside } from '../data-dir/cluster-dir.ts'
import { admitMachine } from '../members/admit.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import { decide, type OwnState } from './decision.ts'
import { findSelf, parsePeers, readDeclaration } from './declaration.ts'
import { nextDeparture, unlistedGraceMs, type MachineView } from './departures.ts'
import type { ProbeResult } from '../members/probe.ts'

const peers = ['a:1', 'b:1', 'c:1']
const stateOf = (self: string, kind: OwnState['kind'] = 'empty', list = peers): OwnState => ({
  kind,
  self,
  peers: list,
  instance: self,
})
const down: ProbeResult = { kind: 'unknown', reason: 'refused' }
const member: ProbeResult & { kind: 'member' } = {
  kind: 'member',
  isServing: false,
  authority: 'ca',
  machines: [],
  removed: [],
  epochs: '[]',
}
const decisionOf = (own: OwnState, results: readonly ProbeResult[]) =>
  decide(own, new Map(results.map((result, at) => [peers[at]!, result])))

const scratch = (context: TestContext): string => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-peers-'))
  context.after(() => rmSync(dir, { recursive: true }))
  return dir
}

test('in every combination of states, at most one machine bootstraps a cluster, and only if all others are known to be empty', () => {
  const statesOf = (self: string): readonly ProbeResult[] => [
    ...[peers, peers.toReversed()].flatMap((list) => [stateOf(self, 'empty', list), stateOf(self, 'standalone', list)]),
    member,
    down,
  ]
  let created = 0
  for (const a of statesOf('a:1'))
    for (const b of statesOf('b:1'))
      for (const c of statesOf('c:1')) {
        const all = [a, b, c]
        const creators = all.filter((own) => 'self' in own && decisionOf(own, all).kind === 'bootstrap')
        ok(creators.length <= 1)
        created += creators.length
        for (const other of all) ok(creators.length === 0 || creators[0] === other || other.kind === 'empty')
      }
  // For each of the two lists: all machines are empty, or one of the three is standalone.
  equal(created, 2 * 4)
})

test('an empty machine joins a member even if it is first and other peers are down', () => {
  const own = stateOf('a:1')
  deepEqual(decisionOf(own, [own, down, member]), { kind: 'join', members: ['c:1'], authority: 'ca' })
  equal(decisionOf(own, [own, { ...member, authority: 'another' }, member]).kind, 'wait')
})

test('a machine with data never joins another cluster', () => {
  const own = stateOf('b:1', 'standalone')
  for (const other of [member, stateOf('a:1', 'standalone')]) equal(decisionOf(own, [other, own, down]).kind, 'refuse')
})

test('a machine waits if a name leads to the wrong machine', () => {
  const own = stateOf('a:1')
  for (const results of [
    [member, member, member],
    [{ ...own, instance: 'another' }, member, member],
    [own, stateOf('b:1'), stateOf('b:1')],
  ])
    equal(decisionOf(own, results).kind, 'wait')
})

test('a peer list takes commas, lines, comments and ports, and rejects what is empty or repeated', async () => {
  const parsed = parsePeers('db1, db2:7 # spare\n[::1]\n\n', 9)
  deepEqual(parsed, [
    { host: 'db1', port: 9 },
    { host: 'db2', port: 7 },
    { host: '::1', port: 9 },
  ])
  throws(() => parsePeers(' # nobody', 9), /must have 1 to 64 addresses/)
  throws(() => parsePeers('db1,DB1:9', 9), /db1:9 twice/)
  for (const text of ['http://db1', 'db1 15441', '- db1', '10.0.1'])
    throws(() => parsePeers(text, 9), /invalid address/, text)
  deepEqual(await findSelf(parsed, 'DB1', 9), parsed[0])
  equal(await findSelf(parsed, 'db2', 9), undefined)
  deepEqual(await findSelf(parsePeers('192.0.2.1, 127.0.0.1:7, 127.0.0.1', 9), undefined, 9), {
    host: '127.0.0.1',
    port: 9,
  })
})

test('the secret is one line of at least 32 characters, with any line ending', async (context) => {
  const secretFile = join(scratch(context), 'secret')
  const read = async (text: string): Promise<string> => {
    writeFileSync(secretFile, text)
    return readDeclaration({ source: { list: 'db1' }, secretFile }, 9).secret
  }
  const secret = 's'.repeat(32)
  for (const text of [secret, `${secret}\n`, `\uFEFF${secret}\r\n`]) equal(await read(text), secret)
  await rejects(read('short\n'), /fewer than 32 characters/)
  await rejects(read(`${secret}\nmore`), /exactly one line/)
})

const entryOf = (machine: number, more: Partial<MachineEntry> = {}): MachineEntry => ({
  machine,
  id: `id${machine}`,
  host: `db${machine}`,
  port: 1,
  etcd: { clients: 2, peers: 3 },
  isDeclared: true,
  ...more,
})

test('a declared machine with an empty disk replaces the machine at its address, even in a full cluster', () => {
  const members = Array.from({ length: 16 }, (_, at) => ({ node: at + 1, machine: at === 0 ? 1 : 2 }))
  const full: Registry = { version: 1, machines: [entryOf(1), entryOf(2)], members, nextMachine: 3, nextNode: 17 }
  const { machine: _machine, ...declared } = entryOf(1, { id: 'new' })
  const { machines } = admitMachine(full, { ...declared, nodes: 1 })
  deepEqual(
    machines.map(({ machine, leaving }) => [machine, leaving]),
    [
      [1, true],
      [2, undefined],
      [3, undefined],
    ],
  )
  const { isDeclared: _isDeclared, ...withToken } = declared
  throws(() => admitMachine(full, { ...withToken, nodes: 1 }), /the maximum is 16/)
})

test('a machine is removed only if it was declared, is away, and no running machine lists it', () => {
  const running = (machine: number, ...list: string[]): MachineView => ({
    entry: entryOf(machine),
    awayMs: undefined,
    peers: list,
  })
  const away: MachineView = { entry: entryOf(3), awayMs: unlistedGraceMs, peers: ['db3:1'] }
  const [one, two] = [running(1, 'db1:1', 'db2:1'), running(2, 'db1:1', 'db2:1')]
  const { isDeclared: _isDeclared, ...withToken } = away.entry
  equal(nextDeparture(1, [one, two, away]), away.entry)
  equal(nextDeparture(2, [one, two, away]), undefined)
  equal(nextDeparture(1, [one, running(2, 'db3:1'), away]), undefined)
  for (const kept of [{ awayMs: undefined }, { awayMs: unlistedGraceMs - 1 }, { entry: withToken }])
    equal(nextDeparture(1, [one, two, { ...away, ...kept }]), undefined)
  const former = entryOf(3, { host: 'db1', leaving: true })
  equal(nextDeparture(1, [one, two, { ...away, entry: former, awayMs: 0 }]), former)
})

test("a removed machine keeps its data aside, and the user's files in place", (context) => {
  const dir = scratch(context)
  for (const name of ['run', 'n4', 'lost+found']) mkdirSync(join(dir, name))
  for (const name of ['cluster.json', 'machines.json', 'pg_hba.conf']) writeFileSync(join(dir, name), '')
  const target = setMachineAside(dir)
  match(target, /\/removed\/machine-\d+T\d+Z$/)
  deepEqual(readdirSync(target).toSorted(), ['cluster.json', 'machines.json', 'n4'])
  deepEqual(readdirSync(dir).toSorted(), ['lost+found', 'pg_hba.conf', 'removed', 'run'])
})
