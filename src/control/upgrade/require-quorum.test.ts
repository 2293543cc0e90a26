import { deepEqual, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import type { MachineStatus } from '../model/status.ts'
import { requireQuorum } from './require-quorum.ts'

const machine: MachineStatus = { id: 'm1', address: 'db1:15441', state: 'up', etcd: 'down' }
const withoutQuorum = { machines: [machine] }
const withQuorum = { machines: [{ ...machine, etcd: 'up', vote: true } as const] }

test('an upgrade waits through a slow poll of etcd, and says so once', async () => {
  const statuses = [withoutQuorum, withoutQuorum, withQuorum]
  const progress: string[] = []
  await requireQuorum(
    async () => statuses.shift()!,
    (text) => progress.push(text),
    { waitMsMax: 60_000, everyMs: 1 },
  )
  deepEqual([statuses, progress], [[], ['waiting for a quorum']])
})

test('an upgrade is refused if the quorum does not return', async () => {
  const waiting = requireQuorum(
    async () => withoutQuorum,
    () => undefined,
    { waitMsMax: 10, everyMs: 1 },
  )
  await rejects(waiting, { code: 'unavailable', message: /without a quorum/ })
})
