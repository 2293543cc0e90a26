import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { position } from '../../core/ids.ts'
import { createReaderPacing } from './reader-pacing.ts'

test('a transaction waits for a slow node, but not for one that has stopped reading or is unreachable', async () => {
  const polls = [0, 0, 0]
  const [slow, stopped, unreachable] = [0, 1, 2]
  const whenOthersRead = createReaderPacing({
    others: () => [slow, stopped, unreachable],
    read: () => null,
    sleep: () => Promise.resolve(),
    peers: {
      handle: () => undefined,
      async send(node) {
        const count = (polls[node] = (polls[node] ?? 0) + 1)
        if (node === unreachable) throw new Error('unreachable')
        return node === slow ? Math.floor(count / 50) : 0
      },
    },
  })
  await whenOthersRead(position(7))
  await whenOthersRead(position(15))
  deepEqual(polls, [15 * 50, 101, 2])
})
