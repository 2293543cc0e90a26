/**
 * Starts the session or the replication relay of a client that has logged in, and connects it to the main thread.
 *
 * @module
 */
import { cancelledError } from '../../../core/errors.ts'
import type { Remote } from '../../../threads/link.ts'
import { clientAddressOf } from '../../../wire/pgwire/client-address.ts'
import { runReplication } from '../../replication/relay.ts'
import type { ProcedureServices } from '../../session/procedures/services.ts'
import { runSession, type Session, type SessionOptions } from '../../session/session.ts'
import { SharedStatus } from '../../session/core/shared-status.ts'
import { restrictForReader } from '../../session/transaction/reader-restriction.ts'
import { soleHook } from '../../util/hooks.ts'
import { passCancel } from '../login/cancel.ts'
import type { SessionStart } from '../login/login.ts'
import type { ClientControl, SessionControl, SessionService } from '../protocol.ts'
import { openThreadDatabase, type ThreadContext, type ThreadDatabase } from './database.ts'
import { RemoteReservation } from './reservation.ts'
import { RemoteNodeApi } from './session-api.ts'
import { RemoteUpcalls } from './upcalls.ts'
import { processCpuMs } from '../../../postgres/proc.ts'
import { createClientLog } from '../../server/client-log.ts'
import { isCausedBy } from '../../server/crash.ts'

interface Opened {
  readonly start: SessionStart
  readonly database: ThreadDatabase
  readonly service: Remote<SessionService>
  readonly status: SharedStatus
}

interface Running<Control> {
  readonly closed: Promise<void>
  readonly control: Control
}

/** Takes over both sockets synchronously. */
export const runConnection = (context: ThreadContext, start: SessionStart): void => {
  const { link, node, databases } = context
  const { client, database: name, user, backendPid, pooled, reader, replication, epoch } = start
  const request = { database: name, user, backendPid, pooled, reader, replication, epoch }
  const ids = node.callSync('openSession', request)
  if (ids === undefined) {
    for (const socket of [client, start.backend]) socket.on('error', () => undefined).destroy()
    return
  }
  const service = link.remote<SessionService>(ids.session)
  const database = databases.get(ids.database) ?? openThreadDatabase(context, ids.database, name)
  const opened = { start, database, service, status: new SharedStatus(ids.memory) }
  const { closed, control } = replication ? startReplication(context, opened) : startSession(context, opened)
  const stopServing = link.serve(ids.session, control)
  service.notify('started')
  client.once('close', () => service.notify('clientClosed'))
  void closed.then(() => service.call('close')).then(stopServing)
}

const startReplication = ({ node }: ThreadContext, { start, database }: Opened): Running<ClientControl> => {
  const address = clientAddressOf(start.client)
  const replication = runReplication(start, {
    classify: (text, facts) => database.classifier.classify(text, facts),
    pluginOf: (slot) => node.call('pluginOf', slot),
    admitSlot: () => node.call('admitSlot'),
    handlerOf: start.pooled === undefined ? undefined : soleHook(database.hooks, 'replication'),
  })
  const control: ClientControl = {
    command: (command) => void (['drop', 'leave', 'end'].includes(command) && replication.end(command !== 'drop')),
    describe: async () => ({ address, activity: undefined }),
    cancelWait: () => undefined,
  }
  return { closed: replication.closed, control }
}

const proceduresOf = ({ database, service }: Opened): ProcedureServices => ({
  areCurrent: (procedures) => database.service.call('areProceduresCurrent', procedures),
  renewCopy: (copy) => database.service.call('renewCopy', copy),
  register: async (_pid, pool) => ({
    token: await service.call('registerProcedure', pool),
    end: () => service.call('endProcedure'),
    close: () => service.call('closeProcedure'),
  }),
})

const poolServicesOf = (service: Remote<SessionService>): SessionOptions['pool'] => ({
  claimWriteNode: (signal) => service.call('claimWriteNode', signal),
  setPins: (pins) => service.notify('setPins', pins),
})

const regionServicesOf = (
  { view }: Pick<ThreadContext, 'view'>,
  service: Remote<SessionService>,
): SessionOptions['region'] => ({
  required: view.required,
  readLatest: view.readLatest,
  admitSerializableRead: (early) => service.call('admitSerializableRead', early),
  servesUnclaimed: () => service.notify('servesUnclaimed'),
})

const optionsOf = (
  { options, node, view, log }: ThreadContext,
  { start, database, service, status }: Opened,
): Omit<SessionOptions, 'nodeApi' | 'upcalls'> => {
  const { classifier } = database
  const { backendPid: pid } = start
  const classify: SessionOptions['classify'] = (text, facts) => classifier.classify(text, facts)
  return {
    status,
    pool: start.vouched === true ? poolServicesOf(service) : undefined,
    region: regionServicesOf({ view }, service),
    user: start.user,
    pidOffset: options.pidOffset,
    binding: start.reader ? 'reader' : start.epoch === undefined ? undefined : 'pinned',
    classify: start.reader ? (text, facts) => restrictForReader(classify(text, facts)) : classify,
    classifyLong: start.reader
      ? (text, facts) => database.classifyLong(text, facts)?.then(restrictForReader)
      : database.classifyLong,
    catalogState: () => classifier.state,
    schemaChangedAt: () => database.numbers.get('schemaChangedAt'),
    catalogFacts: () => classifier.catalogFacts,
    settingsVersion: view.settingsVersion,
    logCommand: (fields) => log.info({ user: start.user, database: start.database, ...fields }, 'statement'),
    logClient: createClientLog(options.serverLogFile, pid, view.logsClients),
    functions: database.functions,
    journalSecret: options.agentSecret,
    hasDeferrable: database.hasDeferrable,
    foldsContext: database.foldsContext,
    watchCatalog: database.watchCatalog,
    // Avoid the cancel protocol here. A request that waits for a busy postmaster cannot be withdrawn, and nothing
    // reports when it has completed.
    cancelBackend: () => node.call('cancelBackend', pid),
    passCancel: () => passCancel({ path: options.socketPath }, pid, start.backendSecret),
    terminateBackend() {
      status.markClosing()
      return node.call('terminateBackend', pid)
    },
    crashSignal: (sql) =>
      node.call('findCrash').then((crash) => (crash && isCausedBy(crash, pid, sql) ? crash.signal : undefined)),
    isServerReady: () => node.call('isServerReady'),
    backendCpuMs: () => processCpuMs(pid),
    committed: (xid) => node.call('committed', xid),
    log,
  }
}

const startSession = (context: ThreadContext, opened: Opened): Running<SessionControl> => {
  const { start, database, service, status } = opened
  const nodeApi = new RemoteNodeApi(context.view, database, service, status)
  const reservation = new RemoteReservation(service, 0)
  const upcalls = new RemoteUpcalls(service)
  const session: Session = runSession(
    { ...start, consistencyUnknown: true },
    { ...optionsOf(context, opened), nodeApi, reservation, upcalls },
    {
      hooks: (handle) => database.hooks.flatMap((hooks) => hooks.session?.(handle) ?? []),
      procedures: proceduresOf(opened),
    },
    database.batchQueues,
  )
  start.setCancel(() => session.cancel())
  const control: SessionControl = {
    ...nodeApi.participantControl(),
    command: (command) => session[command](),
    cancelWait: (beforeMs) => session.cancelWait(beforeMs),
    describe(commitWait) {
      nodeApi.commitWait = commitWait
      // All sessions are asked together, and a batched statement reports the wait of its leader.
      return Promise.resolve().then(() => session.describe())
    },
    handleCommitStep: (upcall, words) => upcall === upcalls.current && session.handleCommitStep(words),
    admitExternalCall: (upcall, call, repeatable) =>
      upcall === upcalls.current ? session.admitExternalCall(call, repeatable) : cancelledError(),
    surrenderLocks: () => session.surrenderLocks(),
    reserved() {
      reservation.isUsed = true
      if (status.state === 'idle' || status.state === 'failed') reservation.release()
    },
  }
  return { closed: session.closed, control }
}
