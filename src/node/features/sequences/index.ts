/**
 * Assembles sequence handling for one database on this node: leases (leases.ts), range switches (range-switches.ts), the active
 * range (active-range.ts, claims.ts), other nodes' unused values (unused-values.ts) and upcalls from backends (headroom.ts, setval-upcall.ts, reading).
 *
 * @module
 */
import { AllwriteError, assert } from '../../../core/errors.ts'
import type { DatabaseId, Position } from '../../../core/ids.ts'
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { allocationPattern, eventTriggers, everySequence, fromItemPattern } from './allocation-scan.ts'
import { RangeSwitches } from './range-switches.ts'
import { createSequenceLeaser, exhaustedSequence, pollIntervalMs } from './leases.ts'
import { createActiveRanges, sequenceTable } from './active-range.ts'
import { createClaims, type Claims } from './claims.ts'
import { mailboxTable, waitsForValuesSql } from './mailbox.ts'
import { answerPeers, isOwnerLost, isUsedElsewhere, wakeOwner, type Answers } from './peer-requests.ts'
import { createUnusedValues, type UnusedValues } from './unused-values.ts'
import { headroomUpcall, createHeadroomHandler } from './headroom.ts'
import { orderUpcall, positionsUpcall, servePositions, type Positions } from './reading/positions.ts'
import { createKeptPositions, voidStrayRangesSql, type KeptPositions } from './kept-positions.ts'
import { setvalUpcall, createSetvalHandler } from './setval-upcall.ts'
import {
  moveBuiltinSql,
  sqlFile,
  type DatabaseHooks,
  type DatabaseHost,
  type Feature,
  type ServingHooks,
  type ServingHost,
} from '../../feature-api.ts'
import { sequenceReads } from './reading/statement.ts'
import { sequenceHooks } from './session.ts'
import { openSessionRanges, rangeNumbers, rangesService, type RangesService } from './session-ranges.ts'

/** @param onClaims receives the claims, which know the sequences in use */
const serve = async (
  options: ServingHost,
  positions: Positions,
  onClaims: (claims: Claims) => void,
): Promise<ServingHooks> => {
  const { nodeApi, query, internal, now, signal, onLost } = options
  const warn = (error: unknown, message: string): void => {
    if (!signal.aborted) options.log.warn({ err: error, database: options.name }, message)
  }
  const shared = new SharedNumbers(rangeNumbers)
  const invalidate = (): void => void shared.add('generation', 1)
  const sequenceChanges = options.watchTable(sequenceTable)
  sequenceChanges.onChange(invalidate)
  const rangeSwitches = new RangeSwitches(query, shared)
  const leaser = createSequenceLeaser({
    leaseTransaction: (sql) => internal.run(sql),
    query,
    rangeSwitches,
    now,
    reclaim: (name) => unused.reclaim(name),
    isKept: (name) => kept.has(name),
  })
  const moves = {
    query,
    internal,
    leaser,
    rangeSwitches,
    positions,
    onError: (error: unknown) => warn(error, 'could not set a sequence'),
  }
  const kept: KeptPositions = createKeptPositions(moves)
  const onError = (error: unknown): void => warn(error, 'could not lease sequence values in advance')
  let polling: Promise<void> | undefined
  const poll = (): Promise<void> =>
    (polling ??= kept
      .settle()
      .then(() => leaser.poll())
      .catch(onError)
      .finally(() => (polling = undefined)))
  const mail = {
    ...options,
    changes: options.watchTable(mailboxTable),
    whenApplied: (position: Position) => nodeApi.whenApplied(position),
  }
  const claims = createClaims({
    ...options,
    advance: (name) => leaser.advance(name),
    isUsedElsewhere: (name) => isUsedElsewhere(options, name),
    onClaimed: invalidate,
    onError: (error) => warn(error, 'could not claim a sequence'),
  })
  onClaims(claims)
  const activeRanges = createActiveRanges({
    ...mail,
    claims,
    kept,
    wakeOwner: (names) => wakeOwner(options, names),
    isOwnerLost: (names) => isOwnerLost(options, names),
    sequences: sequenceChanges,
    onRangeLost: invalidate,
    applied: () => nodeApi.applied(),
    isSecondary: () => nodeApi.isSecondary,
    replenish: (name) => leaser.replenish(name),
    onHandover: (name) => unused.countHandover(name),
    onError: (error) => warn(error, 'could not request the active range of a sequence'),
  })
  const setting = new Set<string>()
  const unused: UnusedValues = createUnusedValues({
    ...mail,
    isBeingSet: async (name) => setting.has(name) || kept.has(name),
    // The alternative to waiting for another region is to fail the statement.
    others: () => options.topology().others,
    settled: async () => void (await Promise.all([leaser.settled(), activeRanges.settled()])),
    onError: (error) => warn(error, 'could not exchange unused values of a sequence'),
  })
  options.onClose(() => {
    activeRanges.close()
    unused.close()
  })
  // Replace ranges that a crash has voided before the first client needs them.
  await poll()
  positions.serve({ settle: kept.settle, isOutOfOrder: activeRanges.isOutOfOrder })
  signal.throwIfAborted()
  const timer = setInterval(() => {
    if (nodeApi.serving) void poll()
  }, pollIntervalMs)
  options.onClose(() => clearInterval(timer))
  const open = async () => ({ answers: await options.openAnswers() })

  const ranges: RangesService = {
    memory: () => shared.memory,
    async bring(names, path, retryable) {
      const inCommonUse = await activeRanges.bring(names, path, retryable)
      await rangeSwitches.waitUntilDone()
      return inCommonUse
    },
    used: async (names) => void (await Promise.all(names.map((name) => claims.used(name)))),
    activate: (name) => activeRanges.activate(name),
    takeLead: (name) => activeRanges.takeLead(name),
    async exhausted({ message }) {
      const sequence = exhaustedSequence(message)
      if (sequence === undefined) throw new AllwriteError('postgres', message, { sqlState: '2200H' })
      await kept.settle()
      await leaser.exhausted(sequence)
      // If one range has run out, the other sequences of the same statement or bulk load are probably close to it.
      void poll()
    },
  }
  return {
    upcalls: ({ pid }) => [
      createSetvalHandler(pid, { ...moves, open, kept, setting, onLost }),
      createHeadroomHandler(pid, { open, leaser, rangeSwitches, onLost, onError }),
    ],
    service: rangesService.provide(ranges),
  }
}

const ownsSql = `SELECT FROM allwrite.range WHERE name = ANY ($1) AND runs = 'here' LIMIT 1`
const answersSql = `SELECT FROM allwrite.range g JOIN ${sequenceTable} q USING (name)
  WHERE name = ANY ($1) AND g.runs <> 'elsewhere' AND NOT allwrite.is_claimed(q.home, g.claim) LIMIT 1`

/** A node that has had no client still holds shares. It starts its services when another node needs those values. */
const openDatabase = (host: DatabaseHost, answers: Map<DatabaseId, Answers>, positions: Positions): DatabaseHooks => {
  const { order, log } = host
  let started = false
  const hash = host.schema.tableHash(mailboxTable)
  assert(hash !== undefined, 'the mailbox table is in the schema cache')
  const changes = order.keys.of(hash)
  const startIfAsked = async (): Promise<void> => {
    await order.whenApplied(changes.at)
    if (!started && (await host.query(waitsForValuesSql)).length > 0) await host.openNodeApi()
  }
  changes.onChange(() => {
    if (started || !host.serving()) return
    startIfAsked().catch((error: unknown) => log.info({ err: error }, 'could not check for sequence requests'))
  })
  let claims: Claims | undefined
  answers.set(host.database, {
    isInUse: (names) => names.some((name) => claims?.isInUse(name) === true),
    isDormantOwner: async (names) => !started && host.serving() && (await host.query(ownsSql, [names])).length > 0,
    lacksRanges: async (names) => (await host.query(answersSql, [names])).length === 0,
    wake: () => host.openNodeApi().then(() => true),
  })
  host.onClose(() => {
    answers.delete(host.database)
    order.keys.forget(changes)
  })
  return {
    serve(serving) {
      started = true
      return serve(serving, positions, (own) => (claims = own))
    },
  }
}

export const sequences: Feature = {
  catalogSteps: ['catalog', 'view-oid'].map((name) => sqlFile(`features/sequences/${name}.sql`)),
  builtinSql: [
    moveBuiltinSql('setval', 'regclass, bigint'),
    moveBuiltinSql('setval', 'regclass, bigint, boolean'),
    moveBuiltinSql('pg_sequence_last_value', 'regclass'),
    sqlFile('features/sequences/reading/positions.sql', { aboutPositions: positionsUpcall }),
    sqlFile('features/sequences/spare-ranges.sql'),
    sqlFile('features/sequences/ranges.sql'),
    sqlFile('features/sequences/like.sql'),
    sqlFile('features/sequences/reading/scans.sql', {
      allocationPattern: allocationPattern(),
      fromItem: fromItemPattern(),
      everySequence,
    }),
    sqlFile('features/sequences/active-range.sql', {
      aboutOrder: orderUpcall,
      allocationPattern: allocationPattern(),
      eventTriggers,
      everySequence,
    }),
    sqlFile('features/sequences/setval.sql', { aboutSetval: setvalUpcall }),
    sqlFile('features/sequences/headroom.sql', { aboutRoom: headroomUpcall }),
    sqlFile('features/sequences/views.sql'),
  ].join('\n'),
  resetSql: voidStrayRangesSql,
  statements: sequenceReads,
  inThread(host) {
    const ranges = openSessionRanges(host)
    return { session: (session) => sequenceHooks(session, ranges) }
  },
  start(node) {
    const answers = answerPeers(node)
    const addPositions = servePositions(node)
    return { open: (host) => openDatabase(host, answers, addPositions(host)) }
  },
}
