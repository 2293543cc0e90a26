/**
 * Checks a sequential script: the responses, the notifications and the tables of every node must equal those of the plain
 * server.
 *
 * @module
 */
import { describeDifference, Failure } from '../differential/failure.ts'
import { until } from '../wait.ts'
import { acceptedAs, sinceFixedSnapshot, type Circumstances } from './accepted.ts'
import type { Responses } from './client.ts'
import { hang, isCompletion, isError, isFatal } from './codec.ts'
import { compareResponses } from './compare.ts'
import type { Lane, Side } from './environment.ts'
import { expectedResponses, outcomesOf, withoutPartialResults, type Interruption, type Outcome } from './outcomes.ts'
import { isBlocked, Player, type FaultGate } from './player.ts'
import { selectContents } from './schema.ts'
import { inline, query, sync, type Message, type Script, type Step } from './script.ts'
import { plainSpelling, selectSettings } from './statements.ts'

/**
 * Completes a check once all nodes are serving. Returns remarks for the summary, such as the accepted differences.
 * @throws Failure
 */
export type Verdict = () => Promise<readonly string[]>

export const inconclusive = 'not compared, because a step waits for another session'

/** A try-lock that waits for two seconds for another node returns false (docs/multi-node.md). That happens on a busy machine. */
const mayHaveTimedOut = (sql: string, elapsedMs: number, failure: Failure): boolean =>
  sql.includes('pg_try_advisory') && elapsedMs >= 2_000 && failure.signature === 'D instead of D'

/** A step as the cluster has answered it. */
interface Played {
  readonly step: Step
  readonly responses: Responses
  readonly interruptions: readonly (Interruption & { readonly name: string })[]
  readonly outcomes: readonly Outcome[]
  /** True if the kill had started when the step ended. */
  readonly followsKill: boolean
}

interface Transcript {
  readonly responses: readonly Responses[]
  /** The notifications of each session that is still open at the end. */
  readonly notifications: ReadonlyMap<number, string>
  readonly rows: readonly string[]
}

/** Tracks the statements to which the messages of one connection refer. */
class StatementLog {
  history = ''
  /** The number of COMMIT and ROLLBACK tags since the session was last idle. */
  endCount = 0
  /** True if the transaction is lost, and only a message whose errors drivers ignore has reported that. */
  #isLossUnreported = false
  readonly #sqlByName = new Map<string, string>()

  add(message: Message): string[] {
    const statements = this.#resolve(message).filter((sql) => plainSpelling(sql) !== '')
    this.history += statements.map((sql) => `${plainSpelling(sql)}\n`).join('')
    return statements
  }

  /** @throws Failure if a COMMIT of a lost transaction looks like a success */
  follow([type]: Message, statements: readonly string[], events: readonly string[]): void {
    const sql = statements.map(plainSpelling)
    const isCleanUp = type === 'C' || ('QE'.includes(type) && sql.every((one) => /^(deallocate|close)/.test(one)))
    if (this.#isLossUnreported && /^(commit|end)/.test(sql[0] ?? '') && events[0] === 'C ROLLBACK')
      throw new Failure('COMMIT hides the loss of its transaction', this.history)
    for (const event of events) {
      if (isCleanUp && event.startsWith('E 40001')) this.#isLossUnreported = true
      else if (/^(C ROLLBACK|Z I)/.test(event) || (isError(event) && !isCleanUp)) this.#isLossUnreported = false
      if (/^C (COMMIT|ROLLBACK)/.test(event)) this.endCount++
      else if (event.startsWith('Z I')) this.endCount = 0
    }
  }

  #resolve(message: Message): readonly string[] {
    const get = (name: string): string => this.#sqlByName.get(name) ?? ''
    if (message[0] === 'P') this.#sqlByName.set(`S${message[1]}`, message[2])
    if (message[0] === 'B') this.#sqlByName.set(`P${message[1]}`, inline(get(`S${message[2]}`), message[3]))
    if (message[0] === 'E') return [get(`P${message[1]}`)]
    return message[0] === 'Q' ? message[1] : []
  }
}

/** Adds steps that end each session's transaction and show its settings. */
const withClosingSteps = ({ steps }: Script): Step[] => [
  ...steps,
  ...[...new Set(steps.map(({ session }) => session))].map((session) => ({
    session,
    messages: [sync, query('rollback'), query(selectSettings)],
  })),
]

const notificationsOf = ({ sessions }: Player): ReadonlyMap<number, string> =>
  new Map([...sessions].flatMap(([number, client]) => (client.isClosed ? [] : [[number, client.notifications.join()]])))

const compareNotifications = (expected: Transcript, actual: Transcript['notifications']): Failure | undefined => {
  const [session, payloads] = [...actual].find(([number, all]) => all !== expected.notifications.get(number)) ?? []
  if (session === undefined) return undefined
  return new Failure(
    'the notifications differ',
    `session ${session}\nplain:   ${expected.notifications.get(session)}\ncluster: ${payloads}`,
  )
}

type PlainStep = Pick<Played, 'step' | 'interruptions'> & { readonly outcome: Outcome }

/** Returns undefined if a step waits for another session. */
const playPlain = async (
  side: Side,
  encoding: string,
  steps: readonly PlainStep[],
): Promise<Transcript | undefined> => {
  await using player = await Player.start(side, encoding)
  const responses: Responses[] = []
  for (const { step, outcome, interruptions } of steps) {
    const select = (all: Responses): Responses => expectedResponses(step.messages, outcome, all, interruptions)
    const received = await player.play({ ...step, messages: outcome.flat() }, select)
    if (isBlocked(received)) return undefined
    responses.push(received)
    if (interruptions.some(({ error }) => isFatal(error))) await player.sessions.get(step.session)?.end()
  }
  const notifications = notificationsOf(player)
  await player[Symbol.asyncDispose]()
  return { responses, notifications, rows: player.normalizeRows(await side.readEverywhere(selectContents)) }
}

const playStep = async (
  player: Player,
  step: Step,
  log: StatementLog,
  state: () => Pick<Circumstances, 'profile' | 'fault'>,
): Promise<Played> => {
  const statements = step.messages.map((message) => log.add(message))
  let interruptions: Played['interruptions'] = []
  const responses = await player.play(step, (all) => {
    interruptions = all.flatMap((events, at) => {
      const error = events.findLast(isError)
      const isChained = log.endCount > 1
      log.follow(step.messages[at]!, statements[at] ?? [], events)
      if (error === undefined) return []
      const before = events.slice(0, events.indexOf(error))
      const sql = plainSpelling(statements[at]?.[before.filter(isCompletion).length] ?? '')
      const accepted = acceptedAs(error, { ...state(), sql, history: log.history, isChained })
      return accepted === undefined ? [] : [{ at, error, before, name: accepted.name }]
    })
    return withoutPartialResults(all, interruptions)
  })
  return {
    step,
    responses,
    interruptions,
    followsKill: state().fault === 'kill',
    outcomes: outcomesOf(step.messages, statements, interruptions),
  }
}

/** This error tells the client that a replay has committed other values than it has received (docs/connect.md). */
const otherResults = /^E 08007 FATAL # the request was replayed, and its statements returned different results/

const compareTranscripts = (
  played: readonly Played[],
  expected: Transcript,
  actual: Transcript,
): Failure | undefined => {
  // A lost transaction has lost its savepoints too, so all of its settings are undone at once.
  const isLost = played.some(({ interruptions }) => interruptions.some(({ error }) => error.startsWith('E 40001')))
  // If it had already failed, its client may roll back without learning of the loss.
  const undone = isLost ? /^(Z [TE]).*/ : played.some(({ followsKill }) => followsKill) ? /^(Z E).*/ : undefined
  const comparable = (all: Responses = []): Responses =>
    undone ? all.map((events) => events.map((event) => event.replace(undone, '$1'))) : all
  const inResponses = (isExact: boolean): Failure | undefined =>
    played
      .map(({ step, responses }, at) =>
        compareResponses(step, comparable(expected.responses[at]), comparable(responses), isExact),
      )
      .find(Boolean)
  const hasOtherValues = played.some(({ interruptions }) => interruptions.some(({ error }) => otherResults.test(error)))
  const rowsOf = ({ rows }: Transcript): string[] =>
    rows.map((row) => (hasOtherValues ? row.replaceAll(/<[^>]*>/g, '<generated>') : row))
  const rows = describeDifference(rowsOf(expected), rowsOf(actual), 'the cluster')
  const inTables = rows === '' ? undefined : new Failure('the tables differ', rows)
  return inResponses(false) ?? inTables ?? compareNotifications(expected, actual.notifications) ?? inResponses(true)
}

/** Yields every combination of the steps' outcomes. */
function* combinations([first, ...rest]: readonly Played[]): Generator<PlainStep[]> {
  if (first === undefined) yield []
  else
    for (const others of combinations(rest))
      for (const outcome of first.outcomes) yield [{ ...first, outcome }, ...others]
}

/**
 * After a failover, a transaction has the snapshot of its replay (docs/connect.md). Returns the other orders in which the
 * steps may therefore have run: those of one transaction that is open during the kill move behind other sessions' steps.
 */
const replayOrders = (played: readonly Played[]): Played[][] =>
  played.flatMap((_, cut) => {
    if (played[cut + 1]?.followsKill !== true) return []
    const before = played.slice(0, cut + 1)
    return [...new Set(before.map(({ step }) => step.session))].flatMap((session) => {
      const own = before.filter(({ step }) => step.session === session)
      const open = own.slice(own.findLastIndex(({ responses }) => responses.flat().at(-1)?.startsWith('Z I')) + 1)
      const order = [...before.filter((one) => !open.includes(one)), ...open, ...played.slice(cut + 1)]
      return order.every((one, at) => one === played[at]) ? [] : [order]
    })
  })

/** A portal or cursor keeps its snapshot between steps, at any isolation level. */
const continuesPortal = ({ messages }: Played['step'], statements: string): boolean =>
  messages[0]?.[0] === 'E' || /^(fetch|move) /m.test(statements)

/**
 * Outside a transaction, a Parse before a Flush takes no snapshot (docs/sql-reference.md). If there are such steps, returns the
 * order in which each directly precedes its session's next step.
 */
const lateParseOrders = (played: readonly Played[]): Played[][] => {
  const order = [...played]
  for (const one of played) {
    const own = played.filter(({ step }) => step.session === one.step.session)
    const [before, next] = [own[own.indexOf(one) - 1], own[own.indexOf(one) + 1]]
    const wasIdle = before === undefined || before.responses.flat().at(-1)?.startsWith('Z I')
    if (!next || !wasIdle || !one.step.messages.every(([type]) => 'CPDH'.includes(type))) continue
    order.splice(order.indexOf(one), 1)
    order.splice(order.indexOf(next), 0, one)
  }
  return order.every((one, at) => one === played[at]) ? [] : [order]
}

/** Looks for outcomes of the accepted errors that explain everything else that the cluster has done. */
const explain = async (
  lane: Lane,
  { encoding }: Script,
  played: readonly Played[],
  actual: Transcript,
): Promise<string[]> => {
  const interruptions = played.flatMap((one) => one.interruptions)
  let first: Failure | undefined
  for (const steps of combinations(played)) {
    const expected = await playPlain(lane.plain, encoding, steps)
    if (expected === undefined) return [inconclusive]
    const failure = compareTranscripts(played, expected, actual)
    if (failure === undefined) return interruptions.map(({ name }) => `accepted: ${name}`)
    first ??= failure
  }
  const errors = played.flatMap((one, index) =>
    one.interruptions.map(({ at, error }) => `accepted in step ${index + 1}, message ${at + 1}: ${error}`),
  )
  throw new Failure(first?.signature ?? '', [...errors, first?.message].join('\n'))
}

const explainWithLaterSnapshot = async (
  lane: Lane,
  script: Script,
  played: readonly Played[],
  actual: Transcript,
): Promise<string[]> => {
  try {
    return await explain(lane, script, played, actual)
  } catch (thrown) {
    if (!(thrown instanceof Failure)) throw thrown
    for (const order of [...lateParseOrders(played), ...replayOrders(played)]) {
      const remarks = await explain(lane, script, order, actual).catch(() => [inconclusive])
      if (!remarks.includes(inconclusive)) return [...remarks, 'has a later snapshot']
    }
    throw thrown
  }
}

/** @throws Failure */
export const playSequential = async (lane: Lane, script: Script, gate?: FaultGate): Promise<Verdict> => {
  const { profile, plain, cluster } = lane
  const steps = withClosingSteps(script)
  const unchanged = steps.map((step) => ({ step, interruptions: [], outcome: step.messages.map((one) => [one]) }))
  const expected = await playPlain(plain, script.encoding, unchanged)
  if (expected === undefined) return () => Promise.resolve([inconclusive])
  await using player = await Player.start(cluster, script.encoding, gate)
  const logs = new Map<number, StatementLog>()
  const played: Played[] = []
  let isInterrupted = false
  let mayHaveLaterSnapshot = false
  const endAt =
    (event: string): Verdict =>
    () =>
      cluster.readEverywhere(selectContents).then(() => [`compared up to ${event}`])
  for (const [at, step] of steps.entries()) {
    const log = (step.reconnects ? undefined : logs.get(step.session)) ?? new StatementLog()
    logs.set(step.session, log)
    const [startMs, logged] = [performance.now(), log.history.length]
    const one = await playStep(player, step, log, () => ({
      profile,
      fault: gate?.hasStarted ? profile.fault : undefined,
    }))
    played.push(one)
    isInterrupted ||= one.interruptions.length > 0
    const wanted = expected.responses[at] ?? []
    const difference = compareResponses(step, wanted, one.responses, false)
    if (difference && mayHaveTimedOut(log.history.slice(logged), performance.now() - startMs, difference))
      return endAt('a slow try-lock')
    // The steps after a difference would show nothing new, and might block.
    const failure = isInterrupted ? undefined : difference
    mayHaveLaterSnapshot ||=
      sinceFixedSnapshot.test(log.history) && (one.followsKill || lateParseOrders(played).length > 0)
    mayHaveLaterSnapshot ||= one.followsKill && continuesPortal(step, log.history.slice(logged))
    // The settings of a lost transaction are undone before a statement reports its error.
    const mayBeLost = one.followsKill && /^(Z [TE]) instead of \1/.test(failure?.signature ?? '')
    if (failure !== undefined && (mayHaveLaterSnapshot || mayBeLost)) isInterrupted = true
    else if (failure !== undefined) throw new Failure(failure.signature, `step ${at + 1}, ${failure.message}`)
    if (one.responses.flat().includes(hang)) break
  }
  // After an accepted error, the tester does not know yet which notifications to wait for.
  const hasAll = (): boolean => isInterrupted || compareNotifications(expected, notificationsOf(player)) === undefined
  await until('the notifications have arrived', hasAll, { msMax: cluster.hangMs }).catch(() => undefined)
  const notifications = isInterrupted ? new Map<number, string>() : notificationsOf(player)
  return async () => {
    const rows = player.normalizeRows(await cluster.readEverywhere(selectContents))
    const actual = { responses: played.map(({ responses }) => responses), notifications, rows }
    if (isInterrupted) return (mayHaveLaterSnapshot ? explainWithLaterSnapshot : explain)(lane, script, played, actual)
    const failure = compareTranscripts(played, expected, actual)
    if (failure !== undefined) throw failure
    return []
  }
}
