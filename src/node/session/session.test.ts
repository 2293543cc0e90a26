// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { describe, test } from 'node:test'
import { nodeId, position } from '../../core/ids.ts'
import {
  bindComplete,
  bindPlain,
  close,
  execute,
  flush,
  parse,
  parseComplete,
  query,
  readyForQuery,
  Status,
  sync,
} from '../../wire/pgwire/messages.ts'
import type { Conflict, Outcome, Submission } from '../contract.ts'
import { fakeSession, type FakeSession } from './testing/fake-backend.ts'
import { eventually, show, FakeNodeApi } from './testing/fixtures.ts'
import { isCertainlySingleStatement } from './transaction/single-statement.ts'

const conflict: Conflict = {
  table: 'public.t',
  key: undefined,
  winner: nodeId(2),
  position: position(7),
  reason: 'brute_force',
}
const update = query('update t set v = 1 where id = 1')
const lost = /^E C40001; DTable "public.t" was changed by node n2 at position 7/

describe('after the submission', () => {
  test('a submission without an outcome is reported as unknown with 08007', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    nodeApi.plans.push(() => Promise.reject(new Error('the node is ending')))
    fake.client.send(update)
    const answer = (await fake.client.until('never')).map(show)
    assert.equal(answer.length, 1)
    assert.match(answer[0] ?? '', /^E C08007.*outcome of the transaction is not known; VFATAL$/)
    assert.deepEqual(fake.errors, ['a submission has no outcome'])
    await fake.session.closed
    assert.equal(nodeApi.participants.size, 0)
  })

  for (const [how, end] of Object.entries({
    'its backend dies': (fake: FakeSession) => fake.backend.die(),
    'the node stops': (fake: FakeSession) => fake.session.end(),
  })) {
    test(`if a request is waiting for a retry when ${how}, the client gets 57P01 instead of a cancel error`, async () => {
      const nodeApi = new FakeNodeApi()
      await using fake = await fakeSession({ nodeApi })
      nodeApi.plans.push(() => Promise.resolve({ kind: 'aborted', conflict: { ...conflict, position: position(7) } }))
      fake.client.send(update)
      await eventually('the retry waits', () => nodeApi.waits.includes(7))
      end(fake)
      const answer = (await fake.client.until('never')).map(show)
      assert.equal(answer.length, 1)
      assert.match(answer[0] ?? '', /^E C57P01.*VFATAL$/)
    })
  }

  test('a backend that dies between append and COMMIT counts as not committed without a status query, and the client gets the outcome', async () => {
    const nodeApi = new FakeNodeApi()
    const committed = (): Promise<boolean> => assert.fail('COMMIT was not sent, so its outcome must not be queried')
    await using fake = await fakeSession({ nodeApi, committed })
    nodeApi.plans.push(async ({ participant }) => {
      fake.backend.die()
      // `abort` resolves when the session has seen the backend exit.
      await participant.abort(conflict)
      const local = await participant.commit()
      assert.equal(local, false)
      return { kind: 'committed', position: position(9), local }
    })
    fake.client.send(update)
    const answer = (await fake.client.until('never')).map(show)
    assert.deepEqual(answer.slice(0, 2), ['C "UPDATE 1\\u0000"', 'Z "I"'])
    assert.match(answer[2] ?? '', /^E C57P01.*VFATAL$/)
  })

  for (const was of [true, false]) {
    test(`if a backend dies after COMMIT is sent, the server reports whether it committed (${was})`, async () => {
      const nodeApi = new FakeNodeApi()
      await using fake = await fakeSession({ nodeApi, committed: () => Promise.resolve(was) })
      fake.backend.script = (request) => (request === 'COMMIT' ? 'die' : undefined)
      let local: boolean | undefined
      nodeApi.plans.push(async ({ participant }) => {
        local = await participant.commit()
        return { kind: 'committed', position: position(9), local }
      })
      fake.client.send(update)
      const answer = (await fake.client.until('never')).map(show)
      assert.deepEqual(answer.slice(0, 2), ['C "UPDATE 1\\u0000"', 'Z "I"'])
      assert.equal(local, was)
    })
  }

  test('if COMMIT fails on the server, the client gets the journal’s outcome', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    fake.backend.script = (request, backend) => (request === 'COMMIT' ? backend.failed('53100', 'I') : undefined)
    nodeApi.plans.push(async ({ participant }) => {
      assert.equal(await participant.commit(), false)
      return { kind: 'committed', position: position(9), local: false }
    })
    fake.client.send(update)
    assert.deepEqual((await fake.client.until('Z')).map(show), ['C "UPDATE 1\\u0000"', 'Z "I"'])
  })

  test('an abort during COMMIT waits for the result of the COMMIT', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    fake.backend.script = (request) => (request === 'COMMIT' ? 'silence' : undefined)
    nodeApi.plans.push(async ({ participant }) => {
      const commit = participant.commit()
      const abort = participant.abort(conflict)
      await eventually('COMMIT was sent', () => fake.backend.requests.includes('COMMIT'))
      fake.backend.answer(fake.backend.done('COMMIT', 'I'))
      await abort
      assert.equal(await commit, true)
      return { kind: 'committed', position: position(9), local: true }
    })
    fake.client.send(update)
    assert.deepEqual((await fake.client.until('Z')).map(show), ['C "UPDATE 1\\u0000"', 'Z "I"'])
    assert.ok(!fake.backend.requests.includes('ROLLBACK'))
  })

  test('a session waits for the outcome even if its client disconnects and it is ended', async () => {
    const nodeApi = new FakeNodeApi()
    const fake = await fakeSession({ nodeApi })
    const waiting = Promise.withResolvers<Submission>()
    const outcome = Promise.withResolvers<Outcome>()
    nodeApi.plans.push((submission) => {
      waiting.resolve(submission)
      return outcome.promise
    })
    fake.client.send(update)
    const submission = await waiting.promise
    await fake.client.end()
    fake.session.end()
    assert.equal(await submission.participant.commit(), true)
    outcome.resolve({ kind: 'committed', position: position(9), local: true })
    await fake.session.closed
    assert.equal(fake.backend.requests.filter((request) => request === 'COMMIT').length, 1)
    await fake[Symbol.asyncDispose]()
  })
})

describe('an abort', () => {
  test('during capture rolls the transaction back before submission, and an autocommit statement is retried', async () => {
    const nodeApi = new FakeNodeApi()
    nodeApi.at = 7
    await using fake = await fakeSession({ nodeApi })
    let captures = 0
    fake.backend.script = (request) => (request === 'capture' && captures++ === 0 ? 'silence' : undefined)
    fake.client.send(update)
    await eventually('the capture runs', () => captures === 1)
    const [participant] = nodeApi.participants.values()
    assert.ok(participant)
    const abort = participant.abort(conflict)
    fake.backend.answer(fake.backend.failed('57014', 'E'))
    await abort
    assert.deepEqual((await fake.client.until('Z')).map(show), ['C "UPDATE 1\\u0000"', 'Z "I"'])
    const once = ['BEGIN READ WRITE', 'update t set v = 1 where id = 1', 'capture']
    assert.deepEqual(fake.backend.requests, [...once, 'ROLLBACK', ...once, 'COMMIT'])
    assert.equal(nodeApi.nonces.size, 0)
    assert.equal(nodeApi.submissions.length, 1)
  })

  test('has no effect if it arrives during the COMMIT of a transaction without writes', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    const nothingWritten = Buffer.from('5600000008ffffffff5a0000000554', 'hex')
    fake.backend.script = (request) =>
      request === 'capture' ? nothingWritten : request === 'COMMIT' ? 'silence' : undefined
    await fake.client.query('begin')
    await fake.client.query('update t set v = 1 where false')
    fake.client.send(query('commit'))
    await eventually('COMMIT runs', () => fake.backend.requests.includes('COMMIT'))
    const [participant] = nodeApi.participants.values()
    assert.ok(participant)
    const abort = participant.abort(conflict)
    fake.backend.answer(fake.backend.done('COMMIT', 'I'))
    await abort
    assert.deepEqual((await fake.client.until('Z')).map(show), ['C "COMMIT\\u0000"', 'Z "I"'])
  })

  test('releases the locks if the backend dies during the rollback, and the client gets 57P01', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    await fake.client.query('begin')
    fake.backend.script = (request) => (request === 'ROLLBACK' ? 'die' : undefined)
    const [participant] = nodeApi.participants.values()
    await participant?.abort(conflict)
    assert.match((await fake.client.until('never')).map(show)[0] ?? '', /^E C57P01.*VFATAL$/)
  })

  test('repeats its cancel and then terminates an unresponsive backend, and the client gets 40001', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    await using fake = await fakeSession({ nodeApi, cancelBackend: () => Promise.resolve(void cancels++) })
    await fake.client.query('begin')
    fake.backend.script = () => 'silence'
    fake.client.send(update)
    await eventually('it runs', () => fake.backend.requests.length === 2)
    const [participant] = nodeApi.participants.values()
    await participant?.abort(conflict)
    assert.match((await fake.client.until('never')).map(show)[0] ?? '', new RegExp(`${lost.source}.*VFATAL$`))
    assert.ok(cancels > 10, `${cancels} cancels`)
  })

  test('waits longer for a backend if its cancels are slow, which indicates a CPU shortage', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    await using fake = await fakeSession({
      nodeApi,
      cancelBackend: async () => {
        await new Promise((resolve) => setTimeout(resolve, 100))
        cancels++
      },
      terminateBackend: () => assert.fail('it is healthy'),
    })
    await fake.client.query('begin')
    fake.backend.script = (request) => (request.startsWith('update') ? 'silence' : undefined)
    fake.client.send(update)
    await eventually('it runs', () => fake.backend.requests.length === 2)
    const [participant] = nodeApi.participants.values()
    const abort = participant?.abort(conflict)
    await eventually('more than 500 ms have passed', () => cancels > 5)
    fake.backend.answer(fake.backend.failed('57014', 'E'))
    await abort
    assert.match((await fake.client.until('Z')).map(show)[0] ?? '', lost)
  })

  test('closes a backend for which a cancel may still be in flight, and sends it no further statement', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    await using fake = await fakeSession({
      nodeApi,
      // The server accepts no cancel, and gives no sign of whether it ever will.
      cancelBackend: () => new Promise(() => void cancels++),
      terminateBackend: () => assert.fail('the statement is over'),
    })
    await fake.client.query('begin')
    fake.backend.script = (request) => (request.startsWith('update') ? 'silence' : undefined)
    fake.client.send(update)
    await eventually('it runs', () => fake.backend.requests.length === 2)
    const [participant] = nodeApi.participants.values()
    const abort = participant?.abort(conflict)
    await eventually('it is cancelled', () => cancels === 1)
    fake.backend.answer(fake.backend.done('UPDATE 1'))
    await abort
    assert.match((await fake.client.until('never')).map(show)[0] ?? '', new RegExp(`${lost.source}.*VFATAL$`))
    assert.equal(fake.backend.requests.at(-1), 'ROLLBACK')
  })

  test('also closes such a backend if the transaction committed, and reports the commit first', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    await using fake = await fakeSession({ nodeApi, cancelBackend: () => new Promise(() => void cancels++) })
    nodeApi.plans.push(async ({ participant }) => {
      const committing = participant.commit()
      await participant.abort(conflict)
      return { kind: 'committed', position: position(9), local: await committing }
    })
    await fake.client.query('begin')
    await fake.client.query('select 1')
    fake.backend.script = (request) => (request === 'COMMIT' ? 'silence' : undefined)
    fake.client.send(query('commit'))
    await eventually('its COMMIT is cancelled', () => cancels === 1)
    fake.backend.answer(fake.backend.done('COMMIT', 'I'))
    const answer = (await fake.client.until('never')).map(show)
    assert.deepEqual(answer.slice(0, 2), ['C "COMMIT\\u0000"', 'Z "I"'])
    assert.match(answer.at(-1) ?? '', /^E C57P01.*could have canceled a later statement.*VFATAL$/)
  })

  test('repeats a ROLLBACK that a late cancel hits', async () => {
    const nodeApi = new FakeNodeApi()
    await using fake = await fakeSession({ nodeApi })
    await fake.client.query('begin')
    let rollbacks = 0
    fake.backend.script = (request, backend) =>
      request === 'ROLLBACK' && rollbacks++ < 3 ? backend.failed('57014', 'E') : undefined
    const [participant] = nodeApi.participants.values()
    await participant?.abort(conflict)
    assert.equal(rollbacks, 4)
    const answer = (await fake.client.query('select 1')).map((line) => line.slice(0, 8))
    assert.deepEqual(answer, ['E C40001', 'Z "E"'])
  })
})

describe('a pending conflict error', () => {
  const open = async (nodeApi: FakeNodeApi, options: Parameters<typeof fakeSession>[0] = { nodeApi }) => {
    const fake = await fakeSession(options)
    await fake.client.query('begin')
    const [participant] = nodeApi.participants.values()
    assert.ok(participant)
    const answer = async (...send: Buffer[]): Promise<string[]> => {
      fake.client.send(...send)
      return (await fake.client.until('Z')).map(show)
    }
    return { fake, participant, answer }
  }
  const failed = ['BEGIN READ WRITE', 'ROLLBACK TO SAVEPOINT "allwrite: this transaction is rolled back"']

  test('is not reported for a Parse, which runs alone outside the failed transaction', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant, answer } = await open(nodeApi)
    await using _ = fake
    await participant.abort(conflict)
    assert.deepEqual(await answer(parse('p', 'update t set v = 1'), sync), ['1', 'Z "T"'])
    assert.deepEqual(await answer(sync), ['Z "T"'])
    assert.deepEqual(await answer(close('S', 'q'), sync), ['3', 'Z "T"'])
    assert.deepEqual(fake.backend.requests, [
      'BEGIN READ WRITE',
      'ROLLBACK',
      ...failed,
      'ROLLBACK',
      'parse p update t set v = 1',
      'sync',
      ...failed,
      'ROLLBACK',
      'close q',
      'sync',
      ...failed,
    ])
    const [first, ...rest] = await answer(bindPlain('', 'p'), execute(''), sync)
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    assert.deepEqual(await fake.client.query('rollback'), ['C "ROLLBACK\\u0000"', 'Z "I"'])
    assert.ok(!fake.backend.requests.some((request) => /^(bind|execute)/.test(request)))
  })

  test('replaces the error of a Parse that fails or that the cluster rejects', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant, answer } = await open(nodeApi)
    await using _ = fake
    fake.backend.script = (request, backend) =>
      request.startsWith('parse p select v from mine') ? backend.refused('42P01') : undefined
    for (const sql of ['select v from mine', 'alter system set fsync = off']) {
      await participant.abort(conflict)
      const [first, ...rest] = await answer(parse('p', sql), sync)
      assert.match(first ?? '', lost)
      assert.deepEqual(rest, ['Z "E"'])
      await fake.client.query('rollback')
      await fake.client.query('begin')
    }
  })

  test('is reported at the start of a batch that executes a statement, and the batch’s Parse is skipped', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant, answer } = await open(nodeApi)
    await using _ = fake
    await participant.abort(conflict)
    const [first, ...rest] = await answer(parse('p', 'update t set v = 1'), bindPlain('', 'p'), execute(''), sync)
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    assert.ok(!fake.backend.requests.some((request) => request.startsWith('parse')))
  })

  test('is reported in the middle of a batch whose Parse was flushed', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant, answer } = await open(nodeApi)
    await using _ = fake
    await participant.abort(conflict)
    fake.client.send(parse('p', 'update t set v = 1'), flush)
    assert.deepEqual((await fake.client.until('1')).map(show), ['1'])
    const [first, ...rest] = await answer(bindPlain('', 'p'), execute(''), sync)
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
  })

  /** Withholds responses to extended-protocol messages until `end` is called. */
  const waits = (fake: FakeSession): { end: () => void } => {
    let silent = true
    fake.backend.script = (request) => (silent && /^(parse|bind|execute|sync)/.test(request) ? 'silence' : undefined)
    return {
      end: () => {
        silent = false
      },
    }
  }

  test('follows an abort during a Parse that completes by itself, and the Parse stays valid', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    const cancelBackend = (): Promise<void> => Promise.resolve(void cancels++)
    const { fake, participant, answer } = await open(nodeApi, { nodeApi, cancelBackend })
    await using _ = fake
    const silence = waits(fake)
    const parsed = answer(parse('p', 'update t set v = 1'), sync)
    await eventually('it runs', () => fake.backend.requests.includes('sync'))
    const abort = participant.abort(conflict)
    assert.equal(cancels, 0)
    silence.end()
    fake.backend.answer(Buffer.concat([parseComplete, readyForQuery(Status.open)]))
    await abort
    assert.deepEqual(await parsed, ['1', 'Z "T"'])
    assert.match((await fake.client.query('select 1'))[0] ?? '', lost)
  })

  test('is reported for a waiting Parse that the abort cancels', async () => {
    const nodeApi = new FakeNodeApi()
    let cancels = 0
    const cancelBackend = (): Promise<void> => Promise.resolve(void cancels++)
    const { fake, participant, answer } = await open(nodeApi, { nodeApi, cancelBackend })
    await using _ = fake
    const silence = waits(fake)
    const parsed = answer(parse('p', 'update t set v = 1'), sync)
    await eventually('it runs', () => fake.backend.requests.includes('sync'))
    const abort = participant.abort(conflict)
    await eventually('it is cancelled', () => cancels > 0)
    silence.end()
    fake.backend.answer(fake.backend.failed('57014', 'E'))
    await abort
    const [first, ...rest] = await parsed
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
  })

  test('closes a statement whose ParseComplete it suppressed, because the client will parse it again', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant, answer } = await open(nodeApi)
    await using _ = fake
    const silence = waits(fake)
    const told = answer(parse('p', 'update t set v = 1'), bindPlain('', 'p'), execute(''), sync)
    await eventually('it runs', () => fake.backend.requests.includes('sync'))
    const abort = participant.abort(conflict)
    silence.end()
    fake.backend.answer(Buffer.concat([parseComplete, bindComplete, fake.backend.failed('57014', 'E')]))
    await abort
    const [first, ...rest] = await told
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    await eventually('it is closed', () => fake.backend.requests.includes('close p'))
  })

  test('survives a cancel that hits the BEGIN of the failed transaction', async () => {
    const nodeApi = new FakeNodeApi()
    const { fake, participant } = await open(nodeApi)
    await using _ = fake
    let begins = 0
    fake.backend.script = (request, backend) =>
      request.startsWith('BEGIN') && begins++ < 2 ? backend.failed('57014', 'I') : undefined
    await participant.abort(conflict)
    const [first, ...rest] = await fake.client.query('select 1')
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    assert.equal(begins, 3)
    assert.deepEqual(fake.errors, [])
  })
})

test('a SQL string is certainly one statement only if it has no inner semicolon', () => {
  for (const one of ['select 1', 'select 1;', 'select 1; \n;', ''])
    assert.ok(isCertainlySingleStatement(query(one)), one)
  for (const other of ["select ';'", 'select 1; select 2', 'select 1; --', 'select 1;\v;', 'select $$;$$'])
    assert.ok(!isCertainlySingleStatement(query(other)), other)
})

describe('a draining session', () => {
  test('ends immediately if no transaction is open', async () => {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    fake.client.send(update)
    await fake.client.until('Z')
    fake.session.leave()
    assert.match((await fake.client.until('never')).map(show).at(-1) ?? '', /^E C57P01.*VFATAL$/)
    await fake.session.closed
  })

  for (const end of ['commit', 'rollback']) {
    test(`continues until its ${end}, whose response precedes the FATAL error`, async () => {
      await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
      fake.client.send(query('begin'))
      await fake.client.until('Z')
      fake.session.leave()
      fake.client.send(update)
      assert.equal((await fake.client.until('Z')).map(show).at(-1), 'Z "T"')
      fake.client.send(query(end))
      const answer = (await fake.client.until('never')).map(show)
      assert.deepEqual(answer.slice(0, -1), [`C "${end.toUpperCase()}\\u0000"`, 'Z "I"'])
      assert.match(answer.at(-1) ?? '', /^E C57P01.*VFATAL$/)
      await fake.session.closed
    })
  }

  test('rolls back an open transaction when the drain timeout ends it', async () => {
    await using fake = await fakeSession({ nodeApi: new FakeNodeApi() })
    fake.client.send(query('begin'))
    await fake.client.until('Z')
    fake.session.leave()
    fake.session.end()
    assert.match((await fake.client.until('never')).map(show).at(-1) ?? '', /^E C57P01.*VFATAL$/)
    await fake.session.closed
  })
})
