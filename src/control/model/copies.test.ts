import { equal, match, throws } from 'node:assert/strict'
import { test } from 'node:test'
import type { MachineStatus } from './status.ts'
import { copyWarning, requireOtherCopy, whyNotStop } from './copies.ts'

type State = Partial<MachineStatus>
const whole: State = { vote: true, etcd: 'up', data: 'complete' }
const witness: State = { ...whole, data: 'none' }
const copying: State = { vote: false, etcd: 'up', data: 'incomplete' }
const away: State = { vote: true, etcd: 'down', state: 'away' }

const machinesOf = (...states: readonly State[]): MachineStatus[] =>
  states.map((state, at) => ({ id: `m${at + 1}`, address: '', state: 'up', ...state }))
const refusalOfFirst = (...states: readonly State[]): string =>
  whyNotStop({ machines: machinesOf(...states) }, 'm1') ?? ''

test('a machine may not take the quorum or the last copy from a cluster that runs elsewhere', () => {
  for (const third of [away, copying, { ...whole, stopping: true as const }])
    match(refusalOfFirst(whole, whole, third), /would lose the quorum/)
  match(refusalOfFirst(whole, witness, { ...copying, vote: true }), /no other running machine has complete data/)
  equal(refusalOfFirst(whole, whole, witness), '')
  equal(refusalOfFirst(copying, whole, whole), '')
  equal(refusalOfFirst(whole, away, away), '')
  equal(refusalOfFirst(whole, whole, away, away, away), '')
})

test('a machine that may have the last copy is not removed', () => {
  throws(() => requireOtherCopy(machinesOf(away, copying, witness), 'm1'), /may have the only complete data/)
  requireOtherCopy(machinesOf(away, whole, witness), 'm1')
})

test('status warns of a missing copy, and names the restore if there is no donor', () => {
  equal(copyWarning(machinesOf(whole, whole, witness)), undefined)
  match(copyWarning(machinesOf(whole, copying, away)) ?? '', /^only m1 is known/)
  match(copyWarning(machinesOf(copying, witness, away)) ?? '', /no donor.*--restore-from/)
})
