import assert from 'node:assert/strict'
import { test } from 'node:test'
import { AllwriteError } from '../../../core/errors.ts'
import { PlacementFlag } from '../../../wire/pgwire/placement.ts'
import { ConnectionLost } from '../connections/server-connection.ts'
import { SessionEnd } from '../context.ts'
import type { PooledSession } from '../session/session.ts'
import { showOnWriteNode } from './show-commit.ts'

/** Each attempt finds another write node, which responds as the next function does. */
function sessionWith(responses: (() => object)[]) {
  const events: string[] = []
  let node = 0
  const connections = {
    borrow: async ({ assigned }: { assigned: () => number }) => {
      events.push(`borrow n${assigned()}`)
      return {
        place: (flags: number) => events.push(flags === PlacementFlag.latest ? 'latest' : 'any'),
        runInternal: async () => responses.shift()?.(),
      }
    },
    release: () => events.push('release'),
    nextReport: async () => undefined,
  }
  const routes = { hasWriteNodes: true, writeNode: () => ++node }
  const session = { poolKey: {}, context: { connections, routes, settings: { ConnectionBorrowTimeout: 60 } } }
  return { events, session: session as unknown as PooledSession }
}

const failWith = (error: Error) => (): never => {
  throw error
}

test('a lost node’s commit is acknowledged only once a write node has caught up', async () => {
  const { events, session } = sessionWith([failWith(new ConnectionLost()), () => ({ error: {} }), () => ({})])
  await showOnWriteNode(session)
  assert.deepEqual(
    events,
    [1, 2, 3].flatMap((node) => [`borrow n${node}`, 'latest', 'release']),
  )
})

test('if the write node cannot be asked, the client is told that the transaction is committed', async () => {
  const { session } = sessionWith([failWith(new AllwriteError('unavailable', 'timed out', { sqlState: '53300' }))])
  await assert.rejects(showOnWriteNode(session), (thrown) => {
    assert.ok(thrown instanceof SessionEnd)
    assert.match(String(thrown.finalMessage), /08007.*The transaction is committed/)
    return true
  })
})
