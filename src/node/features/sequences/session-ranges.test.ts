import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import type { ClassifiedStatement, ThreadHost } from '../../feature-api.ts'
import { reportEveryMs } from './claims.ts'
import { openSessionRanges, rangeNumbers } from './session-ranges.ts'

/** Opens a session thread's view of a node on which only the sequence of `orders` is used by several nodes. */
const open = (context: TestContext) => {
  const numbers = new SharedNumbers(rangeNumbers)
  const clock = { nowMs: 0 }
  const catalog = { state: 1 }
  context.mock.method(performance, 'now', () => clock.nowMs)
  let calls: string[] = []
  const main = {
    callSync: () => numbers.memory,
    call(method: string, names: readonly string[]) {
      calls.push(`${method} ${names.join()}`)
      return Promise.resolve(names.includes('orders') ? ['orders_id_seq'] : [])
    },
  }
  const ranges = openSessionRanges({ remote: () => main, catalogState: () => catalog.state } as unknown as ThreadHost)
  /** Returns the calls to the main thread that the INSERT causes. */
  const insertInto = async (table: string): Promise<string[]> => {
    const statement = { kind: 'write', text: `insert into ${table} values (default)` } as unknown as ClassifiedStatement
    calls = []
    if (ranges.wants(statement, 'public')) assert.ok(await ranges.bring([statement], 'public', true))
    return calls
  }
  return { numbers, clock, catalog, insertInto }
}

test('a shared sequence is looked up once, and then only reported at intervals', async (context) => {
  const { clock, insertInto } = open(context)
  assert.ok((await insertInto('orders')).includes('bring orders'))
  assert.deepEqual(await insertInto('orders'), [])
  clock.nowMs += reportEveryMs
  assert.deepEqual(await insertInto('orders'), ['used orders_id_seq'])
  assert.deepEqual(await insertInto('orders'), [])
})

test('an INSERT does not report the sequence of another table whose INSERT has a word in common', async (context) => {
  const { clock, insertInto } = open(context)
  await insertInto('orders')
  await insertInto('notes')
  clock.nowMs += reportEveryMs
  assert.deepEqual(await insertInto('notes'), [])
})

test('after a change of a sequence or of the schema, a table is looked up again', async (context) => {
  const { numbers, catalog, insertInto } = open(context)
  await insertInto('orders')
  numbers.add('generation', 1)
  assert.ok((await insertInto('orders')).includes('bring orders'))
  catalog.state += 1
  assert.ok((await insertInto('orders')).includes('bring orders'))
})
