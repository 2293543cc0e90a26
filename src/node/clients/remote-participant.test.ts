/** Both sides of a session's commits and aborts, over a real link. Messages therefore cross as they do between threads. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { position } from '../../core/ids.ts'
import { createLinkEnds, ThreadLink } from '../../threads/link.ts'
import type { Conflict, Submission } from '../contract.ts'
import { SharedStatus } from '../session/core/shared-status.ts'
import { openDatabaseNumbers, openNodeNumbers } from '../util/shared-state.ts'
import type { SubmitRequest } from './protocol.ts'
import { RemoteParticipant } from './remote-participant.ts'
import { NodeView } from './thread/node-view.ts'
import { RemoteNodeApi } from './thread/session-api.ts'

const conflict: Conflict = { table: 't', key: undefined, winner: undefined, position: undefined, reason: 'brute_force' }

const setUp = (t: TestContext) => {
  const ends = createLinkEnds()
  t.after(() => ends.main.port.close())
  const [main, worker] = [new ThreadLink(ends.main), new ThreadLink(ends.worker)]
  const [status, numbers] = [new SharedStatus(), openDatabaseNumbers()]
  const events: string[] = []
  const remote: RemoteParticipant = new RemoteParticipant({
    backendPid: 7,
    status,
    control: main.remote(1),
    nodeApi: {
      schemaEpoch: () => numbers.get('schemaEpoch'),
      async submit({ isSchemaStable }) {
        const stable = isSchemaStable?.()
        events.push(stable instanceof Promise ? `submitted, asked again: ${await stable}` : 'submitted')
        return { kind: 'aborted', conflict }
      },
    },
    submissions: {
      abort(_pid, lost, askedMs) {
        events.push('withdrawn')
        return remote.abort(lost, askedMs)
      },
    },
  })
  main.serve(1, { submit: (request: SubmitRequest) => remote.submit(request, 'ann', []) })
  const api = new RemoteNodeApi(
    new NodeView(worker.remote('node'), openNodeNumbers()),
    { service: worker.remote(2), numbers, takeNonce: () => 'n', writeWatch: undefined },
    worker.remote(1),
    status,
  )
  const participant = {
    backendPid: 7,
    work: { beganMs: 0 },
    commit: async () => true,
    abort: async () => void events.push('rolled back'),
  }
  api.register(participant)
  worker.serve(1, api.participantControl())
  const submit = (more: Partial<Submission> = {}) =>
    api.submit({ nonce: 'n', early: position(1), late: position(1), participant, isSchemaStable: () => true, ...more })
  return { remote, participant, numbers, submit, events }
}

test('an abort that crosses a submission withdraws it before the transaction is rolled back', async (t) => {
  const { remote, submit, events } = setUp(t)
  await Promise.all([submit(), remote.abort(conflict)])
  assert.deepEqual(events, ['submitted', 'withdrawn', 'rolled back'])
})

test('an abort spares a transaction that began while it was on its way', async (t) => {
  const { remote, participant, events } = setUp(t)
  const aborting = remote.abort(conflict)
  participant.work.beganMs = performance.now()
  await aborting
  assert.deepEqual(events, [])
  await remote.abort(conflict)
  assert.deepEqual(events, ['rolled back'])
})

test('a schema change that overtakes a submission makes the session check the schema again', async (t) => {
  const { numbers, submit, events } = setUp(t)
  const outcome = submit({ isSchemaStable: () => numbers.get('schemaEpoch') === 0 })
  numbers.set('schemaEpoch', 2)
  await outcome
  assert.deepEqual(events, ['submitted, asked again: false'])
})
