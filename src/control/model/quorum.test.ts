import { deepEqual, equal, match } from 'node:assert/strict'
import { test } from 'node:test'
import type { MachineStatus } from './status.ts'
import { isEtcdReady, missingQuorum, quorumWarnings, removalWarning } from './quorum.ts'

type State = Partial<MachineStatus>

const voter: State = { vote: true, etcd: 'up' }
const learner: State = { vote: false, etcd: 'up' }
const deadVoter: State = { vote: true, etcd: 'down', state: 'away' }

const machinesOf = (...states: readonly State[]): readonly MachineStatus[] =>
  states.map((state, at) => ({ id: `m${at + 1}`, address: `db${at + 1}:15441`, state: 'up', ...state }))

test('a cluster that tolerates a failure gets no warning, and neither does one with an external etcd', () => {
  deepEqual(quorumWarnings(machinesOf(voter, voter, voter)), [])
  deepEqual(quorumWarnings(machinesOf(voter, voter, voter, learner)), [])
  deepEqual(quorumWarnings(machinesOf({}, { state: 'away' })), [])
})

test('status warns whenever the failure of one more machine would stop commits', () => {
  match(quorumWarnings(machinesOf(learner, voter)).join(), /^if m2, the only voting member, fails, commits stop.*three/)
  deepEqual(quorumWarnings(machinesOf(voter, voter, { vote: false, etcd: 'down' })), [
    '3 machines should have 3 voting members, but have 2',
    'if any of m1, m2 fails, commits stop',
  ])
  deepEqual(quorumWarnings(machinesOf(voter, { ...deadVoter, state: 'up' }, voter)), [
    'voting members that do not respond: m2',
    'if any of m1, m3 fails, commits stop',
  ])
  deepEqual(quorumWarnings(machinesOf(voter, voter, voter, voter, deadVoter)), [
    'voting members that do not respond: m5',
  ])
})

test('a machine without a quorum names the machines that it waits for', () => {
  const alone = machinesOf({ etcd: 'down' }, { etcd: 'down', state: 'away' }, { etcd: 'down', state: 'away' })
  match(missingQuorum(alone) ?? '', /^waiting for a quorum.*m2 \(db2:15441\), m3 \(db3:15441\).*allwrite recover/)
  match(missingQuorum(machinesOf({ etcd: 'down' }, { etcd: 'down' })) ?? '', /Check the etcd ports/)
  equal(missingQuorum(machinesOf(voter, voter, deadVoter)), undefined)
})

test('a removal warns if it leaves fewer than three machines', () => {
  match(removalWarning(2) ?? '', /one voting member/)
  equal(removalWarning(3), undefined)
})

test('a machine is needed as a voter until it has a running member, or the others have all votes', () => {
  const clusterOf = (...machines: readonly Partial<MachineStatus>[]): MachineStatus[] =>
    machines.map((one, at) => ({ id: `m${at + 1}`, address: '', state: 'up', vote: true, etcd: 'up', ...one }))
  const learner = { vote: false }
  equal(isEtcdReady(clusterOf({}, {}, {}), 'm3'), true)
  equal(isEtcdReady(clusterOf({}, {}, { etcd: 'down' }), 'm3'), false)
  equal(isEtcdReady(clusterOf({}, {}, learner), 'm3'), false)
  equal(isEtcdReady(clusterOf({}, {}, {}, learner), 'm4'), true)
  // The vote of the machine's former self does not count.
  equal(isEtcdReady(clusterOf({ state: 'leaving' }, {}, {}, learner), 'm4'), false)
})

test('recovery is not suggested while a majority of the machines responds', () => {
  const slow = machinesOf({ etcd: 'down' }, { etcd: 'down' }, { etcd: 'down', state: 'away' })
  match(missingQuorum(slow) ?? '', /restore the network\.$/)
})
