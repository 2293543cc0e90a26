import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { nodeId, position } from '../../core/ids.ts'
import { topologyOf } from '../../core/topology.ts'
import { hashBytes, keyBytes } from '../../core/writeset.ts'
import type { CertifiedEntry } from '../order/certification-loop.ts'
import { recentMs, waitMsMax, watchRemoteWrites } from './remote-writes.ts'

test('a reservation waits only for other regions that have recently written its tables, and only briefly', async () => {
  const hashOf = (table: number): Uint8Array => new Uint8Array(hashBytes).fill(table)
  const peers = [
    { node: nodeId(2), region: 'us' },
    { node: nodeId(3), region: 'eu' },
  ]
  let nowMs = 0
  let see: (entry: CertifiedEntry) => void = () => undefined
  const events: string[] = []
  const settled = watchRemoteWrites({
    order: {
      read: position(1),
      whenApplied: () => Promise.resolve(),
      watch(listener) {
        see = listener
        return () => undefined
      },
    },
    peers: {
      handle: () => undefined,
      // The node never responds.
      send: (node) => new Promise(() => events.push(`ask n${node}`)),
    },
    topology: () => topologyOf({ region: 'us', primaryRegion: 'us', peers }),
    now: () => nowMs,
    after(ms, run) {
      events.push(`wait ${ms}`)
      run()
      return () => undefined
    },
  })
  const write = (node: number, table: number): void => {
    const keys = new Uint8Array(keyBytes)
    keys.set(hashOf(table))
    see({ entry: { kind: 'group', node, records: [{ keys }] } } as unknown as CertifiedEntry)
  }
  const eventsFor = (table: number): Promise<string[]> => settled([hashOf(table)]).then(() => events.splice(0))
  write(2, 1)
  write(3, 2)
  deepEqual(await eventsFor(1), [])
  deepEqual(await eventsFor(2), [`wait ${waitMsMax}`, 'ask n3'])
  nowMs = recentMs
  deepEqual(await eventsFor(2), [])
})
