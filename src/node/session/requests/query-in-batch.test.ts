import assert from 'node:assert/strict'
import { test } from 'node:test'
import { bindPlain, execute, parse, query, sync } from '../../../wire/pgwire/messages.ts'
import { fakeSession, type FakeSession } from '../testing/fake-backend.ts'
import { show, FakeNodeApi } from '../testing/fixtures.ts'

const run = (sql: string): Buffer[] => [parse('', sql), bindPlain('', ''), execute('')]

/** Makes the backend's status follow BEGIN and ROLLBACK in the extended protocol. */
const follows = (fake: FakeSession): void => {
  fake.backend.script = (request, backend) => {
    if (/^parse \w* BEGIN\b/.test(request)) backend.done('', 'T')
    if (/^parse \w* ROLLBACK\b/.test(request)) backend.done('', 'I')
    return undefined
  }
}

const answersTo = async (fake: FakeSession, count: number, ...send: Buffer[]): Promise<string[]> => {
  fake.client.send(...send)
  return (await fake.client.until('Z', count)).map(show)
}

test('a Query after an extended BEGIN runs in order as its own request, as when JDBC sends SAVEPOINT', async () => {
  await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
  follows(fake)
  const answers = await answersTo(fake, 2, ...run('BEGIN'), query('SAVEPOINT s'), ...run('update t set v = 1'), sync)
  assert.deepEqual(answers, [
    '1',
    '2',
    'C "DONE\\u0000"',
    'C "SAVEPOINT\\u0000"',
    'Z "T"',
    '1',
    '2',
    'C "DONE\\u0000"',
    'Z "T"',
  ])
  const said = fake.backend.requests
  assert(said.indexOf('SAVEPOINT s') > said.findIndex((request) => request.startsWith('parse  BEGIN')))
  assert(said.indexOf('SAVEPOINT s') < said.indexOf('parse  update t set v = 1'))
})

test('after an error, a Query is skipped like all other messages up to the Sync', async () => {
  await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
  follows(fake)
  await answersTo(fake, 1, ...run('BEGIN'), sync)
  const { script } = fake.backend
  fake.backend.script = (request, backend) =>
    request === 'execute' ? backend.refused('22012') : script(request, backend)
  const answers = await answersTo(fake, 1, ...run('update t set v = 1'), query('SAVEPOINT s'), ...run('select 1'), sync)
  assert.deepEqual(
    answers.map((answer) => answer.slice(0, 10)),
    ['1', '2', 'E C22012; ', 'Z "E"'],
  )
  assert(!fake.backend.requests.includes('SAVEPOINT s'))
})
