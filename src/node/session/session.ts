/**
 * A client session. It handles the client's protocol on one side and owns one backend on the other, so that **no write
 * commits without the node** and the client sees a single PostgreSQL server.
 *
 * Contract
 * 1. Requests (a Query, an extended batch or a function call) run one at a time, in order. Later input waits in a
 *    bounded buffer.
 * 2. Any statement that may write runs in a transaction. That transaction commits only through the node (contract.ts),
 *    unless it wrote nothing.
 * 3. The client receives *committed* if and only if that is the outcome, whatever happened to the backend (RULES 2).
 * 4. Results, tags, notices, errors and status bytes are the same as PostgreSQL's. docs/sql.md lists the known
 *    differences.
 *
 * Failure cases
 * - The client disconnects: as in PostgreSQL, the requests that it sent are executed, as long as they need no more
 *   input and produce no large output. Then the backend is closed, which rolls back any open transaction.
 * - The backend exits: the client first receives the response to a pending COMMIT. It then receives the server's FATAL
 *   error (57P01 if there was none, 40001 after a brute-force abort), and the connection closes.
 * - The node stops between submission and outcome: the client receives FATAL 08007, because the outcome is unknown
 *   here.
 * - A malformed frame or an unexpected transaction status ends this session with a FATAL error. An InvariantError ends
 *   the process.
 *
 * Each statement becomes a *plan* (statement/plan.ts), which lists its requirements, effects and follow-up. One
 * executor runs all plans (executor.ts), and the simple and extended protocols only frame them (simple-query.ts,
 * pipeline.ts). There are two fast paths: plain statements (fast-path.ts), and autocommit writes that are batched
 * with those of other clients (batching/queue.ts).
 *
 * These build on core.ts (transaction state and round trips), channel.ts (the backend connection), commit.ts and
 * abort.ts. Features take part through hooks.ts.
 *
 * @module
 */
import { AllwriteError, InvariantError } from '../../core/errors.ts'
import { position } from '../../core/ids.ts'
import { sessionMoveMsMax } from '../../core/write-nodes.ts'
import { poolRules, typeByte } from '../../wire/pgwire/frames.ts'
import { readMinPosition } from '../../wire/pgwire/messages.ts'
import { noPins, readPins, readPlacement } from '../../wire/pgwire/placement.ts'
import { clientAddressOf, readClientAddress } from '../../wire/pgwire/client-address.ts'
import { oldReportMessages } from '../../wire/pgwire/old-reports.ts'
import { reportMessage, type ConnectionEvent } from '../../wire/pgwire/report.ts'
import {
  noQuorumError,
  errorFrame,
  cancelTimeoutError,
  killedError,
  sessionLostError,
  stateLostError,
} from './protocol/errors.ts'
import { BackendLost, Channel } from './backend/channel.ts'
import { Consistency } from './transaction/consistency.ts'
import { ClientGone } from './protocol/copy.ts'
import { activityOf } from './activity.ts'
import { Core } from './core.ts'
import { ConnectionRow } from './transaction/connection-row.ts'
import { TransactionCommitter, OutcomeUnknown } from './transaction/commit.ts'
import { ignoreAbort } from './transaction/state.ts'
import { ClientInput, waitForClientClose, type ClientFrame } from '../../login/client-input.ts'
import { BufferedOutput } from './protocol/output-buffer.ts'
import { isExtended } from './protocol/batch.ts'
import { runPipeline } from './protocol/pipeline.ts'
import { FastPath } from './protocol/fast-path.ts'
import type { Handover, Session, SessionOptions } from './session-options.ts'
import { SessionBatching, type BatchingServices } from './batching/session.ts'
import { reportNotifyPosition } from './protocol/pool-reports.ts'
import { runFunctionCall, runSimpleQuery } from './protocol/simple-query.ts'
import { TemporaryObjects } from './backend/temporary-objects.ts'
import type { SessionHandle } from './handle.ts'
import type { SessionHooks } from './hooks.ts'
import { ProcedureRunner } from './procedures/runner.ts'
import type { ProcedureServices } from './procedures/services.ts'

export type { Handover, Session, SessionLog, SessionOptions } from './session-options.ts'

/** The features' hooks for one session, and the services for its procedures. */
export interface SessionFeatures {
  readonly hooks: (session: SessionHandle) => readonly SessionHooks[]
  readonly procedures: ProcedureServices
}

const type = {
  query: typeByte('Q'),
  call: typeByte('F'),
  bye: typeByte('X'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  atLeast: typeByte('w'),
  clientAddress: typeByte('a'),
  replayMark: typeByte('r'),
  placement: typeByte('o'),
  pins: typeByte('m'),
  useReports: typeByte('v'),
} as const

/** How long a draining node waits for a pool to close a connection that is in no transaction, in ms. */
const poolGraceMs = 1_000

/**
 * Starts a session, and takes over the two logged-in connections synchronously.
 * @param batching batches the session's autocommit statements with those of other clients; without it they run alone
 */
export function runSession(
  start: Handover,
  options: SessionOptions,
  features: SessionFeatures,
  batching?: BatchingServices,
): Session {
  const { client, backend } = start
  let fatal: Buffer | undefined
  let leaving = false
  /** A pool reads the session's state after a transaction, and then closes the connection itself. */
  let poolGraces = start.pooled !== undefined && start.forwarded !== true ? 2 : 0
  let poolTimer: NodeJS.Timeout | undefined
  let pins = noPins
  let hasOldDefaults = false
  let backendClosed: () => void = () => undefined
  const backendEnd = new Promise<void>((resolve) => {
    backendClosed = resolve
  })
  client.on('error', () => undefined)
  const out = new BufferedOutput(
    client,
    (blocked) => core.channel.setPaused(blocked),
    () => release(),
  )
  if (start.pooled !== undefined) out.encodeReport = oldReportMessages
  const input: ClientInput = new ClientInput(client, start.clientLeftover, {
    rules: start.pooled === undefined ? undefined : poolRules,
    offer: (chunk) => fastPath.offer(chunk),
  })
  const openChannel = (owner: Core): Channel =>
    new Channel(backend, out, {
      handleAgentNotice: (notice) => owner.sessionLocks.handleNotice(notice) || options.upcalls.handleNotice(notice),
      parameter(name, value, frame) {
        owner.settings.reported.set(name, value)
        return owner.parameter(name, value, frame)
      },
      notified(frame) {
        // Clients recognise their own notifications by comparing the sender with pg_backend_pid().
        if (options.pidOffset) frame.writeInt32BE(frame.readInt32BE(5) + options.pidOffset, 5)
        reportNotifyPosition(owner)
      },
      beforeIdleReady: () => owner.placement.reportVisible(),
      onBackendError: () => owner.onBackendError(),
      idle: () => owner.idle(),
      broken: (error) => logEnd(error, 'a malformed backend response'),
      closed: (finalError) => {
        fatal = finalError
        owner.closed()
        input.wake()
        backendClosed()
      },
    })
  // Forwarded statements run only in batches, which rename no row.
  const mayRenameRow = (): boolean => start.forwarded !== true && options.mayRenameRow?.() === true
  const core: Core = new Core(options, {
    backendPid: start.backendPid,
    requestedReadOnly: start.requestedReadOnly,
    reader: options.binding === 'reader',
    row: start.pooled === undefined ? undefined : new ConnectionRow(start.pooled, mayRenameRow),
    input,
    out,
    openChannel,
    openHooks: (owner) => [...features.hooks(owner), { editError: (frame) => procedures.editError(frame) }],
    openEnding: (owner) => new TransactionCommitter(owner),
  })
  const procedures = new ProcedureRunner(core, features.procedures)
  const consistency = new Consistency(core, start.consistencyUnknown ?? false)
  const shared = new SessionBatching(core, consistency, start.forwarded ?? false, batching)
  const temporary = new TemporaryObjects(core)
  const fastPath: FastPath = new FastPath(core, {
    // The conditions that `serve` checks before a request.
    hasWorkDue: () =>
      leaving ||
      core.ended ||
      core.stateLost ||
      core.bruteForce.passing !== undefined ||
      consistency.due ||
      temporary.due ||
      core.schemaCheck.reloading ||
      shared.hasUnparsed,
    atLeast: (least) => consistency.atLeast(least),
    setPlacement: (placement) => consistency.setPlacement(placement),
    requestEnded: () => requestEnded(),
  })
  for (const [name, value] of start.parameters) core.settings.reported.set(name, value)
  core.settings.mayBeReplica = start.replicaRole ?? false
  core.setEncoding(start.parameters.get('client_encoding') ?? 'UTF8')
  core.standardStrings = start.parameters.get('standard_conforming_strings') !== 'off'
  let address = clientAddressOf(client)
  const forget = options.nodeApi.register(core)
  client.on('close', () => {
    // Stop a running procedure, which would otherwise keep committing.
    if (core.procedure) release()
  })

  const logEnd = (error: Error | undefined, why: string): void =>
    options.log.warn(
      { pid: start.backendPid, ...(error === undefined ? {} : { error: String(error) }) },
      `session ended by ${why}`,
    )

  /**
   * Closes the backend, unless a transaction is submitted: the journal then decides, and the backend must stay for its
   * COMMIT.
   */
  const release = (): void => {
    if (core.state !== 'submitted') closeBackend()
    else core.procedure?.afterCommit(closeBackend)
    core.onCancel?.()
  }

  const closeBackend = (): void => {
    if (core.channel.busy) void core.cancel()
    core.channel.destroy()
  }

  const finalError = (): Buffer => {
    if (core.endedFor) return errorFrame(core.endedFor, 'FATAL')
    if (core.stateLost) return errorFrame(stateLostError(), 'FATAL')
    if (core.bruteForce.killedFor) return errorFrame(killedError(core.bruteForce.killedFor), 'FATAL')
    if (core.bruteForce.gaveUp) return errorFrame(cancelTimeoutError(), 'FATAL')
    return fatal ?? errorFrame(sessionLostError(), 'FATAL')
  }

  const reportOldDefaults = (): void => {
    if (start.pooled === undefined) return
    hasOldDefaults = core.state !== 'idle' || core.channel.busy
    if (!hasOldDefaults) out.reportNow({ event: 'oldDefaults' })
  }

  const reportIfIdle = (event: ConnectionEvent): void => {
    if (core.state === 'idle' && !core.channel.busy) out.reportNow({ event })
  }

  const requestEnded = (): void => {
    core.endRequest()
    core.request.end()
    options.nodeApi.wrote(core)
    if (hasOldDefaults) reportOldDefaults()
    core.idleTimeouts.resume()
  }

  async function serve(): Promise<void> {
    for (;;) {
      if (core.channel.lost || core.stateLost || (core.ended && core.state !== 'submitted')) return
      if (leaving && core.state === 'idle') {
        if (poolGraces === 0) return
        const graceMs = pins.mobility === 'movable' || pins.mobility === 'moving' ? sessionMoveMsMax : poolGraceMs
        poolTimer ??= setTimeout(() => {
          // The pool may have begun one more transaction before it learned of the drain.
          poolGraces = core.state === 'idle' ? 0 : poolGraces - 1
          poolTimer = undefined
          input.wake()
        }, graceMs).unref()
      }
      const frame = input.take()
      if (!frame) {
        if (input.exhausted) return
        await fastPath.serveUntilWoken()
        continue
      }
      if (frame.type === type.bye) return
      if (frame.type === type.atLeast) {
        consistency.atLeast(position(readMinPosition(frame.bytes)))
        continue
      }
      if (frame.type === type.placement) {
        consistency.setPlacement(readPlacement(frame.bytes))
        continue
      }
      if (frame.type === type.pins) {
        pins = readPins(frame.bytes)
        options.pool?.setPins(pins)
        clearTimeout(poolTimer)
        poolTimer = undefined
        continue
      }
      if (frame.type === type.useReports) {
        out.encodeReport = reportMessage
        continue
      }
      if (frame.type === type.replayMark) {
        core.isReplay = true
        continue
      }
      if (frame.type === type.clientAddress) {
        address = readClientAddress(frame.bytes)
        continue
      }
      core.request.begin(frame)
      core.idleTimeouts.suspend()
      if (core.bruteForce.passing) await core.bruteForce.passing
      if (core.aborting && !core.hasLostImplicit) await core.aborted()
      if (consistency.due && !shared.willForward(frame)) await consistency.beforeRequest(frame)
      if (core.guardBroken) await core.restoreGuard().catch(ignoreAbort)
      if (temporary.due) await temporary.refresh()
      if (core.state === 'explicit' && core.schemaCheck.reloading) await core.schemaCheck.settled()
      // An abort can arrive during any of these waits. The request then reports it as a pending conflict.
      if (core.aborting && !core.hasLostImplicit) await core.aborted()
      core.beginRequest()
      const forwarded = shared.hasUnparsed ? undefined : fastPath.runQueued(frame)
      if (forwarded) {
        await forwarded
        continue
      }
      if (await shared.batch(frame)) core.ready()
      else await unit(core, frame, shared, procedures)
      requestEnded()
    }
  }

  async function run(): Promise<void> {
    let last: Buffer | undefined
    try {
      await serve()
      if (core.stateLost || core.channel.lost || core.ended || leaving) last = finalError()
    } catch (thrown) {
      if (thrown instanceof InvariantError) throw thrown
      if (thrown instanceof BackendLost || (thrown instanceof ClientGone && core.ended)) last = finalError()
      else if (thrown instanceof OutcomeUnknown) last = thrown.frame
      else if (!(thrown instanceof ClientGone)) {
        logEnd(thrown instanceof Error ? thrown : new Error(String(thrown)), 'an error')
        last = errorFrame(core.endedFor ?? AllwriteError.from(thrown), 'FATAL')
      }
    }
    // Send nothing after a partial row, because the client would read it as the rest of that row.
    const cut = core.channel.midFrame && !out.holding
    if (last && cut)
      logEnd(undefined, 'loss of the backend connection in the middle of a row; no error can be sent to the client')
    if (core.channel.midFrame) out.drop()
    out.release()
    if (last && !cut && options.status?.isTerminated) out.report({ event: 'terminated' })
    if (last && !cut) out.push(last)
    out.flush()
    core.onAnswered?.()
    closeBackend()
    client.end()
    await backendEnd
    options.nodeApi.wrote(core)
    forget()
    await waitForClientClose(client)
  }

  core.channel.start(start.backendLeftover)
  const closed = run()
  return {
    closed,
    describe: () => ({ address, activity: activityOf(core, start, batching?.batchQueues) }),
    cancel: () => core.cancel(),
    drop: () => {
      client.destroy()
      release()
    },
    abandon: () => {
      if (core.state !== 'submitted' || client.destroyed) return
      if (core.channel.midFrame) client.destroy()
      else client.end(errorFrame(noQuorumError(), 'FATAL'), () => client.destroy())
      release()
    },
    leave: () => {
      leaving = true
      input.wake()
    },
    blocksDatabaseCommand: () => reportIfIdle('blocksDatabaseCommand'),
    reportShortage: () => reportIfIdle('shortage'),
    reportOldDefaults,
    touched: () => core.reportSessionChange('code'),
    admitExternalCall: (call, repeatable) => core.admitExternalCall(call, repeatable),
    handleCommitStep: async (words) => (await core.onCommitStep?.(words)) ?? false,
    end: () => {
      core.ended = true
      // Interrupt a wait before a retry, and a request that is waiting for more client input. Either could last
      // indefinitely.
      core.onCancel?.()
      if (core.state !== 'submitted') input.stop()
      else input.wake()
    },
  }
}

async function unit(
  core: Core,
  frame: ClientFrame,
  shared: SessionBatching,
  procedures: ProcedureRunner,
): Promise<void> {
  await shared.parseUnnamed(frame)
  switch (frame.type) {
    case type.query:
      return runSimpleQuery(core, frame, shared, procedures)
    case type.call:
      return runFunctionCall(core, frame, procedures)
    case type.copyData:
    case type.copyDone:
    case type.copyFail:
      // Drop the remaining messages of a COPY that failed on the server, as PostgreSQL does.
      return undefined
    default:
      if (isExtended(frame.type)) return runPipeline(core, frame, procedures)
      throw new AllwriteError('protocol', `invalid frontend message type ${frame.type}`)
  }
}
