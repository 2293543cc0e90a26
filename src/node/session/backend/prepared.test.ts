import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { noParameters } from '../../../wire/pgwire/batches.ts'
import { StatementNames } from '../protocol/names.ts'
import { AgentPreparedStatements, PreparedBatch } from './prepared.ts'

const sql = Buffer.from('SELECT 1')

test('a statement is parsed until a batch that parsed it succeeds, and again after it may have been deallocated', () => {
  const names = new StatementNames()
  const prepared = new AgentPreparedStatements(names)
  /** Uses the statement once, and returns the batch and its message types. */
  const use = (): readonly [PreparedBatch, string] => {
    const batch = new PreparedBatch()
    prepared.bind(sql, noParameters, noParameters, batch)
    return [batch, batch.messages.map((message) => message.toString('latin1', 0, 1)).join('')]
  }
  const [lost, first] = use()
  const [answered, second] = use()
  deepEqual([first, second], ['CPB', 'CPB'], 'the first may never have been sent')
  answered.succeeded()
  deepEqual(use()[1], 'B')
  names.deallocate(undefined, true)
  deepEqual(use()[1], 'CPB', 'DISCARD ALL')
  lost.succeeded()
  deepEqual(use()[1], 'CPB', 'what was sent before that says nothing')
})
