// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { newConnectionId } from '../../login/outcome.ts'
import { startPair } from '../catalog/testing/server-pair.ts'
import { queryOf } from '../server/server.ts'
import { createConnectionRows } from './connection-rows.ts'

test('a node removes the rows of its own connections once they have been closed for a whole interval', async (t) => {
  const pair = await startPair()
  t.after(() => pair.close())
  const query = queryOf(pair.nodes[0].agent)
  let fire: () => void = () => undefined
  let scheduled: () => void = () => undefined
  const rows = createConnectionRows({
    node: 1,
    query,
    internal: { run: (sql, values) => query(sql, values) },
    after(_ms, run) {
      fire = run
      scheduled()
      return () => undefined
    },
    onError: assert.ifError,
  })
  const ids = {
    live: newConnectionId(1),
    closedLater: newConnectionId(1),
    abandoned: newConnectionId(1),
    ofAnotherNode: newConnectionId(16),
    ofAnOlderRelease: randomBytes(16).toString('hex'),
  }
  /** Runs one sweep and returns the names of the rows that it removed. */
  const sweep = async (): Promise<string[]> => {
    await new Promise<void>((resolve) => {
      scheduled = resolve
      fire()
    })
    const left = new Set((await query('SELECT id FROM allwrite.connection')).map((row) => row['id']))
    return Object.entries(ids).flatMap(([name, id]) => (left.has(id) ? [] : [name]))
  }
  for (const id of Object.values(ids)) {
    // Nodes of older releases accept no other format.
    assert.match(id, /^[0-9a-f]{32}$/)
    await query('SELECT allwrite.open_connection($1)', [id])
  }
  rows.keep(ids.live)
  const release = rows.keep(ids.closedLater)

  assert.deepEqual(await sweep(), [])
  release()
  assert.deepEqual(await sweep(), ['abandoned'])
  assert.deepEqual(await sweep(), ['closedLater', 'abandoned'])
  assert.deepEqual(await sweep(), ['closedLater', 'abandoned'])
  rows.close()
})
