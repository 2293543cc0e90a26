/**
 * A client's session: follows the client's protocol on one side and owns one backend on the other, so that **no write commits
 * without the node** and the client sees one PostgreSQL server.
 *
 * Contract
 * 1. Units (a Query, an extended batch, a function call) run one at a time, in order; what follows waits unread, bounded.
 * 2. What may write runs in a transaction; that transaction commits only through the node (contract.ts), or if it wrote nothing.
 * 3. The client is told *committed* exactly when the outcome says so, whatever became of the backend (RULES 2).
 * 4. Same results, tags, notices, errors and status bytes as PostgreSQL; known differences: docs/sql.md.
 *
 * Failure cases
 * - the client goes: what it has sent is carried out, as PostgreSQL does, as long as nothing has to be asked of it or told to it at length; then its
 *   backend is closed, which rolls back what is open.
 * - the backend goes: the client gets the server's last words (57P01 without any; 40001 where brute force ended it) and the end; a
 *   COMMIT's answer first.
 * - the node goes between submission and outcome: FATAL 08007, since nobody here can tell.
 * - a bad frame, or a status that does not fit: this session ends with a FATAL error. InvariantError ends the process.
 *
 * The way of a statement: its text becomes a *plan* (statement/plan.ts: what it needs, changes, and asks for afterwards), and plans are carried out by one
 * executor (executor.ts). The simple and the extended protocol (simple.ts, pipeline.ts) only frame them. Two ways are shorter: plain prepared statements (plain.ts), and
 * single writes, which share transactions with those of other clients (shared/lane.ts).
 *
 * Below them: core (the transaction's state, cycles, the participant), channel (backend), output (client), ending (COMMIT), abort (brute force), names, wish.
 * Beside them, for who needs it: retry, copy, locking, procedure and twins, concurrent, subscription, consistency, sequences.
 *
 * @module
 */
import { AllwriteError, InvariantError } from '../../core/errors.ts'
import { position } from '../../core/ids.ts'
import { poolRules, typeByte } from '../../wire/pgwire/frames.ts'
import { readAtLeast } from '../../wire/pgwire/messages.ts'
import { parameterStatus } from '../../wire/pgwire/login-messages.ts'
import { cutOffError, errorFrame, givenUpError, killedError, sessionLostError, stateLostError } from './answers.ts'
import { BackendLost, Channel } from './channel.ts'
import { functionCallUnit } from './call.ts'
import { Consistency } from './consistency.ts'
import { ClientGone } from './copy.ts'
import { Core } from './core.ts'
import { Ending, OutcomeUnknown } from './ending.ts'
import { ClientInput, lastWordsRead, type ClientFrame } from '../../login/client-input.ts'
import { HeldOutput } from './output.ts'
import { isExtended } from './batch.ts'
import { pipeline } from './pipeline.ts'
import { PlainBatches } from './plain.ts'
import type { Handover, Session, SessionOptions } from './session-options.ts'
import { SharedSession, type Meeting } from './shared/session.ts'
import { tellNotified } from './pool-words.ts'
import { simpleQuery } from './simple.ts'
import { TemporaryObjects } from './temporary.ts'

export type { Handover, Session, SessionFunctions, SessionLog, SessionOptions } from './session-options.ts'

const type = {
  query: typeByte('Q'),
  call: typeByte('F'),
  bye: typeByte('X'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  atLeast: typeByte('w'),
} as const

/**
 * Takes two logged-in connections over, in this very call.
 * @param meeting where its single statements meet those of other clients; without it they run alone
 */
export function runSession(start: Handover, options: SessionOptions, meeting?: Meeting): Session {
  const { client, backend } = start
  let fatal: Buffer | undefined
  let leaving = false
  let backendClosed: () => void = () => undefined
  const backendEnd = new Promise<void>((resolve) => {
    backendClosed = resolve
  })
  client.on('error', () => undefined)
  const out = new HeldOutput(
    client,
    (blocked) => core.channel.setPaused(blocked),
    () => letGo(),
  )
  const input = new ClientInput(
    client,
    start.clientLeftover,
    undefined,
    start.pooled === undefined ? undefined : poolRules,
  )
  const openChannel = (owner: Core): Channel =>
    new Channel(backend, out, {
      told: (notice) => options.questions.told(notice),
      parameter(name, value, frame) {
        owner.settings.reported.set(name, value)
        return owner.parameter(name, value, frame)
      },
      notified: () => tellNotified(owner),
      erred: () => owner.erred(),
      idle: () => owner.idle(),
      broken: (error) => note(error, 'its server’s answer can’t be read'),
      closed: (lastWords) => {
        fatal = lastWords
        owner.closed()
        input.wake()
        backendClosed()
      },
    })
  const core: Core = new Core(options, {
    backendPid: start.backendPid,
    readOnlyWish: start.readOnlyWish,
    reader: options.restriction?.kind === 'reader',
    pooled: start.pooled,
    input,
    out,
    openChannel,
    openEnding: (owner) => new Ending(owner),
  })
  const consistency = new Consistency(core, start.consistencyUnknown ?? false)
  const shared = new SharedSession(core, consistency, start.visiting ?? false, meeting)
  const plain = new PlainBatches(core)
  const temporary = new TemporaryObjects(core)
  for (const [name, value] of start.parameters) core.settings.reported.set(name, value)
  core.settings.mayBeReplica = start.replicaRole ?? false
  core.setEncoding(start.parameters.get('client_encoding') ?? 'UTF8')
  core.standardStrings = start.parameters.get('standard_conforming_strings') !== 'off'
  const forget = options.gate.register(core)
  client.on('close', () => {
    // It commits by itself, as often as it likes.
    if (core.procedure) letGo()
  })

  const note = (error: Error | undefined, why: string): void =>
    options.log.warn(
      { pid: start.backendPid, ...(error === undefined ? {} : { error: String(error) }) },
      `session ended by ${why}`,
    )

  /** After the submission only the journal decides: the backend stays for its COMMIT. */
  const letGo = (): void => {
    if (core.state !== 'submitted') closeBackend()
    else core.procedure?.afterCommit(closeBackend)
    core.onCancel?.()
  }

  const closeBackend = (): void => {
    if (core.channel.busy) void core.cancel()
    core.channel.destroy()
  }

  const lastWords = (): Buffer => {
    if (core.endedFor) return errorFrame(core.endedFor, 'FATAL')
    if (core.stateLost) return errorFrame(stateLostError(), 'FATAL')
    if (core.brute.killedFor) return errorFrame(killedError(core.brute.killedFor), 'FATAL')
    if (core.brute.gaveUp) return errorFrame(givenUpError(), 'FATAL')
    return fatal ?? errorFrame(sessionLostError(), 'FATAL')
  }

  async function serve(): Promise<void> {
    for (;;) {
      if (core.channel.lost || core.stateLost || (core.ended && core.state !== 'submitted')) return
      if (leaving && core.state === 'idle') return
      const frame = input.take()
      if (!frame) {
        if (input.exhausted) return
        await input.wait()
        continue
      }
      if (frame.type === type.bye) return
      if (frame.type === type.atLeast) {
        consistency.atLeast(position(readAtLeast(frame.bytes)))
        continue
      }
      if (core.brute.passing) await core.brute.passing
      if (core.aborting) await core.aborted()
      if (consistency.due && !shared.goesOut(frame)) await consistency.beforeUnit()
      if (core.guardBroken) await core.mendGuard()
      if (temporary.due) await temporary.look()
      if (core.state === 'client') await core.steadiness.settled()
      core.beginUnit()
      const answered = plain.run(frame)
      if (answered) await answered
      else if (await shared.batch(frame)) core.ready()
      else await unit(core, frame, shared)
      core.endUnit()
      options.gate.wrote(core)
    }
  }

  async function run(): Promise<void> {
    let last: Buffer | undefined
    try {
      await serve()
      if (core.stateLost || core.channel.lost || core.ended || leaving) last = lastWords()
    } catch (thrown) {
      if (thrown instanceof InvariantError) throw thrown
      if (thrown instanceof BackendLost || (thrown instanceof ClientGone && core.ended)) last = lastWords()
      else if (thrown instanceof OutcomeUnknown) last = thrown.frame
      else if (!(thrown instanceof ClientGone)) {
        note(thrown instanceof Error ? thrown : new Error(String(thrown)), 'an error')
        last = errorFrame(core.endedFor ?? AllwriteError.from(thrown), 'FATAL')
      }
    }
    // Behind half a row nothing may be said: the client would take it for the row's rest.
    const cut = core.channel.midFrame && !out.holding
    if (last && cut)
      note(undefined, 'the end of its server’s connection, in the middle of a row: its client is told nothing')
    if (core.channel.midFrame) out.drop()
    out.release()
    if (last && !cut) out.push(last)
    out.flush()
    core.onAnswered?.()
    closeBackend()
    client.end()
    await backendEnd
    options.gate.wrote(core)
    forget()
    await lastWordsRead(client)
  }

  core.channel.start(start.backendLeftover)
  const closed = run()
  return {
    closed,
    cancel: () => core.cancel(),
    drop: () => {
      client.destroy()
      letGo()
    },
    abandon: () => {
      if (core.state !== 'submitted' || client.destroyed) return
      if (core.channel.midFrame) client.destroy()
      else client.end(errorFrame(cutOffError(), 'FATAL'), () => client.destroy())
      letGo()
    },
    leave: () => {
      leaving = true
      input.wake()
    },
    inTheWay: () => {
      if (start.pooled !== undefined && core.state === 'idle' && !core.channel.busy)
        out.pass(parameterStatus('allwrite.in_the_way', 'on'))
    },
    touched: () => core.tell('code'),
    end: () => {
      core.ended = true
      // A retry's wait, and a unit that waits for the client in its middle, would last as long as they like.
      core.onCancel?.()
      if (core.state !== 'submitted') input.stop()
      else input.wake()
    },
  }
}

async function unit(core: Core, frame: ClientFrame, shared: SharedSession): Promise<void> {
  await shared.parseUnnamed(frame)
  switch (frame.type) {
    case type.query:
      return simpleQuery(core, frame, shared)
    case type.call:
      return functionCallUnit(core, frame)
    case type.copyData:
    case type.copyDone:
    case type.copyFail:
      // Leftovers of a COPY that failed on the server: dropped, as PostgreSQL does.
      return undefined
    default:
      if (isExtended(frame.type)) return pipeline(core, frame)
      throw new AllwriteError('protocol', `invalid frontend message type ${frame.type}`)
  }
}
