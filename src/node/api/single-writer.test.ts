import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { incarnation, nodeId, position, xid } from '../../core/ids.ts'
import { KeyFlag, LockMode, type WritesetRecord } from '../../core/writeset.ts'
import type { CertifiedEntry } from '../order/certification-loop.ts'
import { createKeyChanges } from '../order/key-changes.ts'
import { createSingleWriter, type WriterEpoch } from './single-writer.ts'

const hash = Uint8Array.of(1, 2, 3, 4, 5, 6, 7, 8)
const other = Uint8Array.of(1, 2, 3, 4, 5, 6, 7, 9)
const key = (of: Uint8Array, tag: number): Uint8Array => Uint8Array.of(...of, tag)

const judged = (at: number, keys: Uint8Array, committed: readonly number[] = [0]): CertifiedEntry => {
  const record: WritesetRecord = {
    xid: xid(7n),
    early: position(0),
    late: position(0),
    schemaChange: false,
    keys,
    changes: { kind: 'inline', bytes: new Uint8Array(0) },
  }
  const id = { node: nodeId(1), incarnation: incarnation(1), number: 1 }
  const entry = { kind: 'group', ...id, records: [record] } as const
  return { position: position(at), entry, committed, own: undefined, byteLength: 0 }
}
const change = (at: number): CertifiedEntry =>
  judged(at, Buffer.concat([key(other, 3), key(hash, LockMode.keyShare), key(other, 0)]))

test('only a committed record’s key changes the writer, not an aborted record or a check-only key', () => {
  const changes = createKeyChanges(hash)
  let told = 0
  changes.onChange(() => told++)
  changes.see(judged(1, key(other, LockMode.update)))
  changes.see(judged(2, key(hash, LockMode.keyShare), []))
  changes.see(judged(3, changes.reads))
  deepEqual([changes.at, told], [0, 0])
  changes.see(change(4))
  deepEqual([changes.at, told], [4, 1])
  deepEqual(changes.reads, key(hash, LockMode.update | KeyFlag.early | KeyFlag.checkOnly))
})

async function pinnedOf(row: { now: WriterEpoch }) {
  const changes = createKeyChanges(hash)
  const fatal: Error[] = []
  let emptied = 0
  const pinned = await createSingleWriter({
    node: nodeId(2),
    query: () => Promise.resolve([{ epoch: String(row.now.epoch), node: String(row.now.node) }]),
    internal: {
      run: (_sql, values = []) => {
        const [node, epoch] = values
        // Another node may have taken over first.
        if (row.now.epoch !== epoch) return Promise.resolve([])
        row.now = { epoch: row.now.epoch + 1, node: Number(node) }
        changes.see(change(changes.at + 1))
        return Promise.resolve([])
      },
    },
    changes,
    nodeApi: { whenApplied: () => Promise.resolve(), serving: true },
    onFatal: (error) => fatal.push(error),
    onEmpty: () => emptied++,
  })
  return { pinned, changes, fatal, emptied: () => emptied }
}

test('a session can join only the writer’s current epoch, and cannot commit after the writer changes', async () => {
  const row = { now: { epoch: 4, node: 2 } }
  const { pinned, changes } = await pinnedOf(row)
  await rejects(pinned.enter({ kind: 'pinned', epoch: 3 }), { sqlState: '57P03' })
  const stay = await pinned.enter({ kind: 'pinned', epoch: 4 })
  let ended = 0
  stay.onOver(() => ended++)
  equal(stay.restriction.refusal(), undefined)
  row.now = { epoch: 5, node: 1 }
  // Check in the same tick, before anything after the entry can have been applied.
  changes.see(change(9))
  equal(stay.restriction.refusal()?.sqlState, '57P01')
  equal(ended, 1)
  await rejects(pinned.enter({ kind: 'pinned', epoch: 4 }), {
    sqlState: '57P03',
    detail: 'Since epoch 5 the writer is n1.',
  })
  deepEqual(pinned.current, { epoch: 5, node: 1 })
})

test('the end of the last session is reported once', async () => {
  const { pinned, emptied } = await pinnedOf({ now: { epoch: 4, node: 2 } })
  const stays = [await pinned.enter({ kind: 'pinned', epoch: 4 }), await pinned.enter({ kind: 'pinned', epoch: 4 })]
  equal(pinned.sessions, 2)
  stays[0]?.leave()
  deepEqual([pinned.sessions, emptied()], [1, 0])
  for (const stay of stays) stay.leave()
  deepEqual([pinned.sessions, emptied()], [0, 1])
})

test('a takeover from an outdated epoch returns the current writer', async () => {
  const row = { now: { epoch: 4, node: 1 } }
  const { pinned } = await pinnedOf(row)
  deepEqual(await pinned.take(3), { epoch: 4, node: 1 })
  deepEqual(await pinned.take(4), { epoch: 5, node: 2 })
})
