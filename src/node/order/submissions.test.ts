import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { createCertifier } from '../../core/certifier.ts'
import { createUploads } from './uploads.ts'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId, position } from '../../core/ids.ts'
import type { Capture, CapturedTransaction } from '../capture/capture.ts'
import type { StreamedTransaction } from '../capture/decoder.ts'
import type { Writeset } from '../capture/writeset.ts'
import type { GroupBuilder } from './group-builder.ts'
import { settleTasks } from './testing/fixtures.ts'
import type { Pending } from './pending.ts'
import type { Conflict, Outcome, Participant } from '../contract.ts'
import { createSubmissions, type SubmissionsOptions } from './submissions.ts'

const bruteForce: Conflict = {
  table: 't',
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'brute_force',
}
const inline = {
  changes: { kind: 'inline', bytes: new Uint8Array(0) },
  keys: new Uint8Array(9),
  schemaChange: false,
} as const
const chunked = {
  ...inline,
  changes: { kind: 'chunked', transaction: 1, chunks: 1, first: position(1), last: position(1), byteLength: 1 },
} as const

const unwritten: Writeset = { ...inline, empty: true }
/** The result of locks_held() for one locked table. */
const tableLocked = Buffer.from(JSON.stringify({ rows: [], tables: [['public', 't']], late: [] })).toString('base64')

const setUp = (locks?: string, requestSpeculativeApply?: SubmissionsOptions['requestSpeculativeApply']) => {
  const captured = Promise.withResolvers<CapturedTransaction>()
  const built = Promise.withResolvers<Writeset>()
  const open = Promise.withResolvers<boolean>()
  const ready: Pending[] = []
  const log: string[] = []
  const changes = {
    aborted: false,
    onAborted: undefined,
    log: { dispose: () => void log.push('disposed') },
  } as unknown as StreamedTransaction
  const groups = {
    add: (pending: Pending) => void ready.push(pending),
    withdraw: (pending: Pending) => {
      if (pending.appended) return false
      const at = ready.indexOf(pending)
      if (at >= 0) ready.splice(at, 1)
      return true
    },
  } as unknown as GroupBuilder
  let commits = true
  const submissions = createSubmissions({
    capture: { captured: () => captured.promise } as unknown as Capture,
    groups,
    everyone: new Set(),
    node: nodeId(1),
    ownDdl: { isIndependent: () => true, keepsDatabase: () => true, mayMissObjects: () => false },
    remoteCommands: { isIndependent: () => true, undecided: () => undefined },
    serializable: {
      whileReading: (probe) => probe(),
      finishPrepared: () => Promise.resolve(false),
    },
    certifier: createCertifier(),
    recallEntries: () => Promise.resolve(),
    uploads: createUploads({ appendChunk: groups.chunk, mayKeepAlive: () => true }),
    applied: () => position(50),
    follow: () => ({ after: position(0), stop: () => undefined }),
    build: () => built.promise,
    buildUnwritten: () => unwritten,
    describeKey: () => undefined,
    schemaSettled: () => Promise.resolve(),
    stillOpen: () => open.promise,
    ...(requestSpeculativeApply === undefined ? {} : { requestSpeculativeApply }),
  })
  const participant: Participant = {
    backendPid: 9,
    commit: () => {
      log.push('commit')
      return Promise.resolve(commits)
    },
    abort: () => {
      log.push('abort')
      return Promise.resolve()
    },
  }
  const forget = submissions.register(participant)
  let outcome: Outcome | undefined
  const submitted = submissions
    .submit({
      nonce: 'n',
      early: position(3),
      late: position(4),
      participant,
      ...(locks === undefined ? {} : { locks }),
    })
    .then((told) => (outcome = told))
  return {
    submissions,
    participant,
    captured,
    built,
    open,
    ready,
    log,
    changes,
    forget,
    submitted,
    loseCommit: () => void (commits = false),
    outcome: () => outcome,
    capturedNow: () => captured.resolve({ xid: 77n, changes, reads: undefined }),
  }
}

test('a captured transaction is queued with its read positions and gets the outcome that the order decides', async () => {
  const { capturedNow, built, ready, log, submitted } = setUp()
  capturedNow()
  built.resolve({ ...inline, empty: false })
  await settleTasks()
  const [pending] = ready
  ok(pending)
  deepEqual([pending.record.xid, pending.record.early, pending.record.late], [77n, 3, 4])
  deepEqual(log, ['disposed'])
  pending.outcome.resolve({ kind: 'committed', position: position(60), local: true })
  equal((await submitted).kind, 'committed')
})

test('a large transaction samples its late position again, and proceeds only if it still holds its locks', async () => {
  for (const held of [true, false]) {
    const { capturedNow, built, open, ready, submitted } = setUp()
    capturedNow()
    built.resolve({ ...chunked, empty: false })
    open.resolve(held)
    await settleTasks()
    deepEqual(
      ready.map(({ record }) => record.late),
      held ? [50] : [],
    )
    if (!held) equal((await submitted).kind, 'refused')
  }
})

test('a speculative apply is awaited, gets its own group, and is abandoned if the transaction aborts', async () => {
  const conflict = { kind: 'aborted', conflict: bruteForce } as const
  const ends: readonly ((parts: ReturnType<typeof setUp>, pending: Pending) => unknown)[] = [
    ({ submissions }) => submissions.abort(9, bruteForce),
    (_, pending) => pending.outcome.resolve(conflict),
  ]
  for (const end of ends) {
    const others = Promise.withResolvers<void>()
    let givenUp = 0
    const parts = setUp(undefined, () => ({ ready: others.promise, withdraw: () => void (givenUp += 1) }))
    const { capturedNow, built, open, ready } = parts
    capturedNow()
    open.resolve(true)
    built.resolve({ ...chunked, empty: false })
    await settleTasks()
    equal(ready.length, 0)
    others.resolve()
    await settleTasks()
    const [pending] = ready
    ok(pending)
    equal(pending.alone, true)
    equal(givenUp, 0)
    await end(parts, pending)
    await settleTasks()
    ok(givenUp > 0)
  }
})

test('a retry that starts before the previous attempt has finished can still be aborted', async () => {
  const { submissions, participant, capturedNow, built, open, ready, submitted } = setUp()
  capturedNow()
  await settleTasks()
  await submissions.abort(9, bruteForce)
  const next = submissions.submit({ nonce: 'm', early: position(3), late: position(4), participant })
  open.resolve(true)
  built.resolve({ ...chunked, empty: false })
  equal((await submitted).kind, 'aborted')
  await settleTasks()
  equal(ready.length, 1)
  await submissions.abort(9, bruteForce)
  equal((await next).kind, 'aborted')
})

test('a transaction with nothing to replicate commits locally, and a failed COMMIT is not reported as committed', async () => {
  for (const [kind, changed] of [
    ['committed', true],
    ['refused', true],
    ['committed', false],
  ] as const) {
    const { captured, changes, built, ready, submitted, loseCommit } = setUp()
    if (kind === 'refused') loseCommit()
    captured.resolve({ xid: 77n, changes: changed ? changes : undefined, reads: undefined })
    built.resolve({ ...inline, empty: true })
    equal((await submitted).kind, kind)
    deepEqual(ready, [])
  }
})

test('a transaction that holds locks but changed nothing is certified like a write, with nothing to apply', async () => {
  for (const changed of [true, false]) {
    const { captured, changes, built, ready, submitted, log } = setUp(tableLocked)
    captured.resolve({ xid: 77n, changes: changed ? changes : undefined, reads: undefined })
    built.resolve({ ...inline, keys: new Uint8Array(0), empty: true })
    await settleTasks()
    const [pending] = ready
    ok(pending)
    deepEqual(pending.record.changes, inline.changes)
    equal(pending.record.keys.length, 9)
    deepEqual(log, changed ? ['disposed'] : [])
    pending.outcome.resolve({ kind: 'committed', position: position(60), local: true })
    equal((await submitted).kind, 'committed')
  }
})

test('a SERIALIZABLE transaction that has only read waits for a marker, which also serves later readers', async () => {
  const { submissions, captured, ready, submitted, log } = setUp('')
  captured.resolve({ xid: 77n, changes: undefined, reads: [{ schema: 'public', name: 't', oid: 1, kind: 'table' }] })
  await settleTasks()
  deepEqual([ready.map(({ record }) => record.xid), log], [[0n], []])
  ready[0]?.outcome.resolve({ kind: 'committed', position: position(60), local: true })
  equal((await submitted).kind, 'committed')
  equal(await submissions.admitSerializableRead(position(60)), true)
  equal(ready.length, 1)
})

test('a brute-force abort withdraws a transaction that is being captured, being built or waiting for its group', async () => {
  for (const stage of ['captured', 'built', 'ready'] as const) {
    const { submissions, capturedNow, built, ready, submitted, log } = setUp()
    const abortAt = (now: string): void => {
      if (stage === now) void submissions.abort(9, bruteForce)
    }
    abortAt('captured')
    capturedNow()
    await settleTasks()
    abortAt('built')
    built.resolve({ ...inline, empty: false })
    await settleTasks()
    abortAt('ready')
    deepEqual(await submitted, { kind: 'aborted', conflict: bruteForce })
    deepEqual(ready, [])
    ok(log.includes('abort'))
  }
})

test('after the append, a brute-force abort rolls back only the local transaction and the journal decides the outcome', async () => {
  const { submissions, capturedNow, built, ready, submitted, outcome } = setUp()
  capturedNow()
  built.resolve({ ...inline, empty: false })
  await settleTasks()
  const [pending] = ready
  ok(pending)
  pending.appended = true
  await submissions.abort(9, bruteForce)
  await settleTasks()
  equal(outcome(), undefined)
  pending.outcome.resolve({ kind: 'committed', position: position(60), local: false })
  equal((await submitted).kind, 'committed')
})

test('if a backend ends before the append, its record is withdrawn because its locks are gone', async () => {
  for (const early of [true, false]) {
    const { changes, capturedNow, built, ready, submitted } = setUp()
    const end = (): void => {
      changes.aborted = true
      changes.onAborted?.()
    }
    capturedNow()
    await settleTasks()
    if (early) end()
    built.resolve({ ...inline, empty: false })
    await settleTasks()
    if (!early) end()
    const told = await submitted
    ok(told.kind === 'refused' && told.error instanceof AllwriteError && told.error.sqlState === '40001')
    deepEqual(ready, [])
  }
})

test('an error before the append rejects the transaction and releases its resources', async () => {
  const { capturedNow, built, ready, submitted, log } = setUp()
  capturedNow()
  built.reject(new AllwriteError('too_large', 'too much'))
  const told = await submitted
  ok(told.kind === 'refused' && told.error instanceof AllwriteError && told.error.code === 'too_large')
  deepEqual([ready, log], [[], ['disposed']])
})

test('a brute-force abort spares a transaction that began after the blocker query', async () => {
  const { submissions, log, participant } = setUp()
  Object.assign(participant, { work: { beganMs: 20 } })
  await submissions.abort(9, bruteForce, 19)
  deepEqual(log, [], 'the server was queried before the transaction began')
  await submissions.abort(9, bruteForce, 21)
  deepEqual(log, ['abort'])
})

test('only registered sessions are aborted, and unregistering an old session does not affect a reused pid', async () => {
  const { submissions, forget } = setUp()
  equal(submissions.abort(1, bruteForce), undefined)
  const next = { backendPid: 9, commit: () => Promise.resolve(true), abort: () => Promise.resolve() }
  const forgetNext = submissions.register(next)
  forget()
  ok(submissions.abort(9, bruteForce))
  forgetNext()
  equal(submissions.abort(9, bruteForce), undefined)
})

test('a submission reports whether it waits for its capture, the journal or the commit order', async () => {
  const { submissions, participant, capturedNow, built, ready, submitted } = setUp()
  equal(submissions.commitWaitOf(participant), 'Capture')
  capturedNow()
  built.resolve({ ...inline, empty: false })
  await settleTasks()
  equal(submissions.commitWaitOf(participant), 'Journal')
  ok(ready[0])
  ready[0].certified = true
  equal(submissions.commitWaitOf(participant), 'CommitOrder')
  ready[0].outcome.resolve({ kind: 'committed', position: position(60), local: true })
  await submitted
  equal(submissions.commitWaitOf(participant), undefined)
})

test('an aborted submission counts as one conflict if it loses, and as none if its record commits', async () => {
  for (const [outcome, count] of [
    [{ kind: 'aborted', conflict: { ...bruteForce, reason: 'certification' } }, 1],
    [{ kind: 'committed', position: position(60), local: false }, 0],
  ] as const) {
    const { submissions, capturedNow, built, ready, submitted } = setUp()
    capturedNow()
    built.resolve({ ...inline, empty: false })
    await settleTasks()
    ok(ready[0])
    ready[0].appended = true
    await submissions.abort(9, bruteForce)
    await submissions.abort(9, bruteForce)
    ready[0].outcome.resolve(outcome)
    await submitted
    equal(submissions.counts.recent.length, count)
  }
})

test('an internal transaction counts as a conflict only if it loses to the rows of another node', async () => {
  for (const [winner, table, count] of [
    [2, 'public.t', 1],
    [2, 'schema', 0],
    [1, 'public.t', 0],
  ] as const) {
    const { submissions, capturedNow, built, ready, submitted } = setUp()
    capturedNow()
    built.resolve({ ...inline, empty: false })
    await settleTasks()
    ready[0]?.outcome.resolve({ kind: 'aborted', conflict: { ...bruteForce, table, winner: nodeId(winner) } })
    await submitted
    deepEqual([submissions.counts.recent.length, submissions.counts.retried], [count, count])
  }
})
