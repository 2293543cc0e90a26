import { deepEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { cancelledError } from '../../../core/errors.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { bindPlain, execute, frame, parse, query } from '../../../wire/pgwire/messages.ts'
import { loadParser } from '../statements/parse-tree.ts'
import { SessionEnd } from '../context.ts'
import { Refusal } from './refusal.ts'
import { freshState } from '../state/state.ts'

const frameOf = (bytes: Buffer) => ({ type: bytes[0], bytes }) as ClientFrame
const run = (sql: string) => [parse('', sql), bindPlain('', ''), execute('')]

test('only statements that are executed count as a failed BEGIN, or as its acknowledgement', async () => {
  await loadParser()
  const settled = (refused: Buffer[], later: Buffer[]) => {
    const refusal = new Refusal(cancelledError()).add(refused.map(frameOf), freshState())
    return later.map((bytes) => refusal.isSettledBy(frameOf(bytes), freshState()))
  }
  deepEqual(settled([parse('b', 'BEGIN')], [query('DELETE FROM t')]), [true])
  deepEqual(settled(run('BEGIN'), run('ROLLBACK')), [false, false, true])
  throws(() => settled([query('BEGIN')], [parse('r', 'ROLLBACK'), ...run('DELETE FROM t')]), SessionEnd)
  const functionCall = frame('F', Buffer.alloc(10))
  const ofSqlPrepare = [bindPlain('', 'unknown'), execute('')]
  const ofOtherPortal = [parse('', 'DELETE FROM t'), bindPlain('p', ''), ...run('ROLLBACK').slice(0, 2), execute('p')]
  for (const later of [[functionCall], ofSqlPrepare, ofOtherPortal])
    throws(() => settled([query('BEGIN')], later), SessionEnd)
})
