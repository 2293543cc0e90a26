import assert from 'node:assert/strict'
import { test } from 'node:test'
import { connectDirectly, show, testServer } from '../testing/fixtures.ts'
import { encodeAgentStatement } from './agent-statements.ts'

test('an agent statement that fails in its Bind, as it may after a cancel, does not affect the next one', async () => {
  await using server = await testServer()
  const client = await connectDirectly(server, 'postgres')
  const outcomeOf = async (sql: string): Promise<string | undefined> => {
    client.send(encodeAgentStatement(sql, true))
    return (await client.until('Z')).map(show).find((message) => /^[CE] /.test(message))
  }
  // The planner evaluates constant expressions, and runs during the Bind.
  assert.match((await outcomeOf('SELECT 1 / 0')) ?? '', /^E C22012/)
  assert.equal(await outcomeOf('BEGIN'), 'C "BEGIN\\u0000"')
  await client.end()
})
