/**
 * Assembles sequence handling for one database on this node: leases (leases.ts), range switches (range-switches.ts), the active
 * range (active-range.ts, claims.ts), other nodes' unused values (unused-values.ts) and upcalls from backends (headroom.ts, setval-upcall.ts).
 *
 * @module
 */
import { AllwriteError, assert } from '../../../core/errors.ts'
import { clusterVersions } from '../../../core/cluster-version.ts'
import type { DatabaseId, Position } from '../../../core/ids.ts'
import { allocationPattern, findAllocatingNames } from './allocation-scan.ts'
import { RangeSwitches } from './range-switches.ts'
import { createSequenceLeaser, exhaustedSequence, pollIntervalMs } from './leases.ts'
import { createActiveRanges, sequenceTable } from './active-range.ts'
import { createClaims, type Claims } from './claims.ts'
import { mailboxTable, waitsForValuesSql } from './mailbox.ts'
import { createUnusedValues, type UnusedValues } from './unused-values.ts'
import { headroomUpcall, createHeadroomHandler } from './headroom.ts'
import { setvalUpcall, createSetvalHandler } from './setval-upcall.ts'
import { sqlFile } from '../../catalog/sql-file.ts'
import { moveBuiltinSql } from '../../catalog/sql/builtins.ts'
import type { DatabaseHooks, DatabaseHost, Feature, ServingHooks, ServingHost } from '../../feature.ts'
import { sequenceHooks, type SessionSequences } from './session.ts'

/** The type of the peer request that asks whether a node is using a sequence. */
const inUseRequest = 'sequenceInUse'

interface InUseRequest {
  readonly database: DatabaseId
  readonly name: string
}

/** A node that does not respond counts as not using the sequence. */
const isUsedElsewhere = async (host: ServingHost, name: string): Promise<boolean> => {
  if (host.nodeApi.isSecondary || host.clusterVersion() < clusterVersions['0.4.0']) return true
  const { others, isNear } = host.topology()
  const request: InUseRequest = { database: host.database, name }
  const asked = others.filter(isNear).map((node) => host.peers.send(node, inUseRequest, request).catch(() => false))
  return (await Promise.all(asked)).includes(true)
}

/** @param served the claims of each database that this node serves */
const serve = async (options: ServingHost, served: Map<DatabaseId, Claims>): Promise<ServingHooks> => {
  const { nodeApi, query, internal, now, signal, onLost } = options
  const warn = (error: unknown, message: string): void => {
    if (!signal.aborted) options.log.warn({ err: error, database: options.name }, message)
  }
  const jumps = new RangeSwitches(query)
  const leaser = createSequenceLeaser({
    leaseTransaction: (sql) => internal.run(sql),
    query,
    jumps,
    now,
    reclaim: (name) => unused.reclaim(name),
  })
  const onError = (error: unknown): void => warn(error, 'could not lease sequence values in advance')
  let polling: Promise<void> | undefined
  const poll = (): Promise<void> =>
    (polling ??= leaser
      .poll()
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
    onError: (error) => warn(error, 'could not claim a sequence'),
  })
  served.set(options.database, claims)
  const activeRanges = createActiveRanges({
    ...mail,
    claims,
    sequences: options.watchTable(sequenceTable),
    applied: () => nodeApi.applied(),
    isSecondary: () => nodeApi.isSecondary,
    replenish: (name) => leaser.replenish(name),
    onHandover: (name) => unused.countHandover(name),
    onError: (error) => warn(error, 'could not request the active range of a sequence'),
  })
  const unused: UnusedValues = createUnusedValues({
    ...mail,
    // The alternative to waiting for another region is to fail the statement.
    others: () => options.topology().others,
    settled: async () => void (await Promise.all([leaser.settled(), activeRanges.settled()])),
    onError: (error) => warn(error, 'could not exchange unused values of a sequence'),
  })
  options.onClose(() => {
    served.delete(options.database)
    activeRanges.close()
    unused.close()
  })
  // Replace ranges that a crash has voided before the first client needs them.
  await poll()
  signal.throwIfAborted()
  const timer = setInterval(() => {
    if (nodeApi.serving) void poll()
  }, pollIntervalMs)
  options.onClose(() => clearInterval(timer))
  const open = async () => ({ answers: await options.openAnswers() })

  const ranges: SessionSequences = {
    wants: (statement) =>
      (jumps.inProgress && findAllocatingNames(statement).length > 0) || activeRanges.wants(statement),
    async bring(statements, retryable) {
      await activeRanges.bring(statements, retryable)
      await jumps.waitUntilDone()
    },
    switchedMs: () => jumps.lastMs,
    async exhausted({ message }) {
      const sequence = exhaustedSequence(message)
      if (sequence === undefined) throw new AllwriteError('postgres', message, { sqlState: '2200H' })
      await leaser.exhausted(sequence)
      // If one range has run out, the other sequences of the same statement or bulk load are probably close to it.
      void poll()
    },
  }
  return {
    upcalls: ({ pid }) => [
      createSetvalHandler({ open, query, activeRanges, onLost }),
      createHeadroomHandler(pid, { open, leaser, jumps, onLost, onError }),
    ],
    session: (core) => sequenceHooks(core, ranges),
  }
}

/** A node that has had no client still holds shares. It starts its services when another node needs those values. */
const openDatabase = (host: DatabaseHost, served: Map<DatabaseId, Claims>): DatabaseHooks => {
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
  host.onClose(() => order.keys.forget(changes))
  return {
    serve(serving) {
      started = true
      return serve(serving, served)
    },
  }
}

export const sequences: Feature = {
  catalogSteps: ['catalog', 'view-oid'].map((name) => sqlFile(`features/sequences/${name}.sql`)),
  builtinSql: [
    moveBuiltinSql('setval', 'regclass, bigint'),
    moveBuiltinSql('setval', 'regclass, bigint, boolean'),
    sqlFile('features/sequences/setval.sql'),
    sqlFile('features/sequences/spare-ranges.sql'),
    sqlFile('features/sequences/ranges.sql'),
    sqlFile('features/sequences/like.sql'),
    sqlFile('features/sequences/active-range.sql', { drawing: allocationPattern('postgresql') }),
    sqlFile('features/sequences/setval-upcall.sql', { aboutSetval: setvalUpcall }),
    sqlFile('features/sequences/headroom.sql', { aboutRoom: headroomUpcall }),
    sqlFile('features/sequences/views.sql'),
  ].join('\n'),
  start({ peers }) {
    const served = new Map<DatabaseId, Claims>()
    peers.handle(inUseRequest, (body) => {
      const { database, name } = body as InUseRequest
      return Promise.resolve(served.get(database)?.isInUse(name) === true)
    })
    return { open: (host) => openDatabase(host, served) }
  },
}
