/**
 * Concurrent scripts: sessions that use the same rows at the same time. Their results depend on timing, so they are compared
 * with every serial order instead of the plain server.
 *
 * PostgreSQL guarantees such an order here, because a writer locks every row that it reads and a reader uses one snapshot.
 * Writers lock rows in ascending order, so they cannot deadlock. No two of them may rely on one row lock at the same time.
 *
 * @module
 */
import { createRandom, type Random } from '../../core/testing/random.ts'
import { Failure, generalize } from '../differential/failure.ts'
import { acceptedAs } from './accepted.ts'
import { disconnected, hang, isError, isFatal } from './codec.ts'
import type { Lane } from './environment.ts'
import { Player, type FaultGate } from './player.ts'
import { listCount, selectLists } from './schema.ts'
import { execution, flush, query, sync, type Message } from './script.ts'
import type { Verdict } from './sequential.ts'
import { hasSerialOrder, type Observation, type Operation } from './serial-order.ts'
import { respell } from './statements.ts'

export interface Transaction {
  readonly session: number
  /** The messages of each round trip. */
  readonly steps: readonly (readonly Message[])[]
  readonly operations: readonly Operation[]
  readonly ending: 'commit' | 'rollback' | 'error'
  /** True if its queries use FOR UPDATE. */
  readonly locks?: boolean
}

export interface ConcurrentScript {
  readonly kind: 'concurrent'
  /** The default isolation level of all sessions. */
  readonly isolation: string
  readonly transactions: readonly Transaction[]
}

const sessions = [1, 2, 3]
const transactionCount = 18

type Style = (statements: readonly string[]) => Message[][]

/** The styles that make one transaction of several statements even without BEGIN. */
const implicitStyles: readonly Style[] = [
  (all) => [[query(...all)]],
  (all) => [[...all.flatMap((sql) => execution(sql)), sync]],
  (all) => [...all.map((sql) => [...execution(sql), flush]), [sync]],
]

const explicitStyles: readonly Style[] = [
  ...implicitStyles,
  (all) => all.map((sql) => [query(sql)]),
  (all) => all.map((sql) => [...execution(sql), sync]),
  (all) => [all.flatMap((sql) => [...execution(sql), sync])],
]

const sqlOf = ({ key, item, returns }: Operation, locks: boolean): string =>
  item === ''
    ? `select items from @.lists where id = ${key}${locks ? ' for update' : ''}`
    : `update @.lists set items = items || '${item}' where id = ${key}${returns ? ' returning items' : ''}`

const generateTransaction = (random: Random, isolation: string, number: number): Transaction => {
  const writes = random.chance(0.65)
  const keys = Array.from({ length: 1 + random.int(3) }, () => random.int(listCount)).toSorted((a, b) => a - b)
  const operations = keys.map((key): Operation =>
    writes && random.chance(0.8)
      ? { key, item: `${number}.`, returns: random.chance(0.5) }
      : { key, item: '', returns: true },
  )
  const ending = random.chance(0.85) ? 'commit' : random.pick(['rollback', 'error'] as const)
  const statements = operations.map((operation) => sqlOf(operation, writes))
  if (random.chance(0.3)) statements.splice(1, 0, 'select where pg_sleep(0.02) is null')
  if (ending === 'error') statements.push('select 1 / 0')
  const needsSnapshot = !writes && keys.length > 1 && isolation === 'read committed'
  const isExplicit = needsSnapshot || ending === 'rollback' || random.chance(0.4)
  if (isExplicit) {
    statements.unshift(writes ? 'begin' : 'begin isolation level repeatable read read only')
    statements.push(ending === 'rollback' ? 'rollback' : 'commit')
  }
  const style = random.pick(isExplicit ? explicitStyles : implicitStyles)
  const steps = style(statements.map((sql) => (random.chance(0.2) ? respell(random, sql) : sql)))
  return { session: random.pick(sessions), steps, operations, ending, locks: writes }
}

export const generateConcurrent = (seed: number): ConcurrentScript => {
  const random = createRandom(seed).fork()
  const isolation = random.pick(['read committed', 'read committed', 'repeatable read', 'serializable'])
  const transactions = Array.from({ length: transactionCount }, (_, at) =>
    generateTransaction(random, isolation, at + 1),
  )
  return { kind: 'concurrent', isolation, transactions }
}

const isProblem = (event: string): boolean => isError(event) || event === hang || event === disconnected

/** The time from a client's receipt of a locked row to the start of its last round trip that has succeeded. */
interface HeldLock {
  readonly key: number
  readonly session: number
  readonly fromMs: number
  untilMs: number
}

const overlap = (one: HeldLock, other: HeldLock): boolean =>
  one.key === other.key &&
  one.session !== other.session &&
  Math.max(one.fromMs, other.fromMs) < Math.min(one.untilMs, other.untilMs)

/** Returns the transaction's events, and adds its locks. After an error, it rolls back as an application would. */
const playTransaction = async (player: Player, transaction: Transaction, allLocks: HeldLock[]): Promise<string[]> => {
  const { session, steps, operations, locks, ending } = transaction
  const events: string[] = []
  const unanswered = operations.filter(({ returns }) => returns)
  const held: HeldLock[] = []
  for (const messages of steps) {
    const sentMs = performance.now()
    const responses = (await player.play({ session, messages })).flat()
    events.push(...responses)
    // A ROLLBACK also succeeds in a transaction that has lost its locks.
    if (!responses.some(isProblem) && (ending === 'commit' || !responses.includes('C ROLLBACK')))
      for (const lock of held) lock.untilMs = sentMs
    for (const { key, item } of unanswered.splice(0, responses.filter((event) => event.startsWith('D ')).length)) {
      const lock = { key, session, fromMs: performance.now(), untilMs: 0 }
      if (locks && item === '') for (const list of [held, allLocks]) list.push(lock)
    }
    // A Sync may still follow.
    if (responses.includes('C COMMIT') || responses.includes('C ROLLBACK')) held.length = 0
    if (events.some(isProblem))
      return [...events, ...(await player.play({ session, messages: [sync, query('rollback')] })).flat()]
  }
  return events
}

/** @throws Failure */
export const playConcurrent = async (
  { profile, cluster }: Lane,
  script: ConcurrentScript,
  gate?: FaultGate,
): Promise<Verdict> => {
  await using player = await Player.start(cluster, 'UTF8', gate)
  for (const session of sessions)
    await player.play({ session, messages: [query(`set default_transaction_isolation = '${script.isolation}'`)] })
  await gate?.arrive(false)
  // A transaction that outlasts a move runs on another node than the others.
  const mayConflict = script.isolation !== 'read committed' || profile.writesOnAllNodes === true || gate !== undefined
  const isExpected = (event: string, index: number, { ending }: Transaction): boolean =>
    (event.startsWith('E 22012') && ending === 'error') ||
    (event.startsWith('E 25P02') && index > 0) ||
    (event.startsWith('E 40001 #') && mayConflict) ||
    acceptedAs(event, { profile, fault: gate && profile.fault, sql: '', history: '' }) !== undefined
  const observations: Observation[] = []
  const locks: HeldLock[] = []
  const log: string[] = []
  const unexpected: string[] = []
  const playSession = async (session: number): Promise<void> => {
    for (const [at, transaction] of script.transactions.entries()) {
      if (transaction.session !== session) continue
      const startMs = performance.now()
      const events = await playTransaction(player, transaction, locks)
      const endMs = performance.now()
      log.push(`transaction ${at + 1}, ${startMs.toFixed(1)} to ${endMs.toFixed(1)} ms: ${events.join('  ')}`)
      const problems = events.filter(isProblem)
      unexpected.push(...problems.filter((event, index) => !isExpected(event, index, transaction)))
      const isAcknowledged = problems.length === 0 || events.includes('C COMMIT')
      const results = events.flatMap((event) => (event.startsWith('D ') ? event.slice(2) : []))
      if (transaction.ending === 'commit' && (isAcknowledged || problems.some((event) => event.startsWith('E 08007'))))
        observations.push({ ...transaction, results, isAcknowledged, startMs, endMs })
      if (unexpected.length > 0 || problems.some(isFatal)) return
    }
  }
  await Promise.all(sessions.map(playSession))
  if (unexpected[0] !== undefined)
    throw new Failure(`concurrent: unexpected ${generalize(unexpected[0])}`, log.join('\n'))
  if (profile.writesOnAllNodes !== true && locks.some((one) => locks.some((other) => overlap(one, other))))
    throw new Failure('concurrent: two sessions have held one row lock', log.join('\n'))
  return async () => {
    const final = (await cluster.readEverywhere(selectLists)).map((row) => row.slice(row.indexOf('|') + 1))
    if (hasSerialOrder(observations, final)) return ['has a serial order']
    throw new Failure('no serial order', [...log, `final lists: ${final.join(' | ')}`].join('\n'))
  }
}
