/**
 * Connects the large-transaction handling of one database to the node's other components.
 *
 * @module
 */
import type { WrittenTables } from '../../../core/writeset.ts'
import { processActivity, sendSignal } from '../../../postgres/index.ts'
import { createWriteThrottle, openWalMarkers, type WriteThrottle } from './write-throttle.ts'
import { createLargeTransactions } from './large-transactions.ts'
import { createLongWriters, pollEveryMs } from './long-writers.ts'
import {
  callLater,
  serviceKey,
  type Capture,
  type DatabaseHooks,
  type DatabaseHost,
  type Feature,
  type Query,
  type ThreadHooks,
  type ThreadHost,
  type Writeset,
} from '../../feature-api.ts'

/**
 * The size in bytes (tens of thousands of rows) up to which the apply worker is fast enough not to delay other commits
 * for long.
 */
const workerBytesMax = 2 * 1024 * 1024

const sizeOf = ({ changes }: WrittenTables): number => (changes.kind === 'chunked' ? changes.byteLength : 0)

const isWorthIt = ({ schema }: DatabaseHost, writeset: Writeset): boolean => {
  if (writeset.slowDdl !== undefined) return true
  if (writeset.schemaChange || writeset.truncates === true) return false
  return (writeset.together === true && sizeOf(writeset) > workerBytesMax) || schema.requiresSqlApply(writeset)
}

const service = serviceKey<Pick<WriteThrottle, 'prepare' | 'check'>>('write throttle')

const open = (host: DatabaseHost): DatabaseHooks => {
  const { database, helpers, inspector, log, order } = host
  let closed = false
  const transactions = createLargeTransactions({
    ...host,
    isWorthIt: (writeset) => isWorthIt(host, writeset),
    after: callLater,
    others: () => host.topology().others.filter(host.topology().awaits),
    read: () => order.read,
    appendAdvisory: order.appendAdvisory,
    acquireConnection: () => helpers.acquire(),
    releaseConnection: (helper) => helpers.release(helper),
    whenApplied: (position) => order.whenApplied(position),
    readChunks: (origin, changes) => order.readChunksOf(origin, changes),
    blockersOf: (pid) => inspector.transitiveBlockersOf(pid),
    abortHeldBack(pid, winner) {
      const submissions = host.submissions()
      if (submissions?.isHeldBack(pid) !== true) return
      void submissions.abort(pid, { table: '', key: undefined, winner, position: undefined, reason: 'brute_force' })
    },
    onError(error) {
      if (!closed) log.info({ err: error, database }, 'could not apply a large transaction speculatively')
    },
  })
  const stopWatching = order.watch((certified) => transactions.handleEntry(certified))
  host.onClose(() => {
    closed = true
    stopWatching()
    transactions.close()
  })
  const { applier } = transactions
  let throttle: WriteThrottle | undefined
  return {
    claims: (record) => applier.has(record),
    commitPrepared: applier.commit,
    applyingPid: () => applier.committingPid,
    releaseLocks: (pid) => applier.preempt(pid),
    requestSpeculativeApply: (writeset, xid) => transactions.send(writeset, xid),
    watchCapture: (capture, connect) => (throttle = openThrottle(host, capture, () => connect('brake'))),
    serve: () => ({ service: service.provide({ prepare: () => throttle?.prepare(), check: () => throttle?.check() }) }),
  }
}

const inThread = ({ remote, walPassed, onClose }: ThreadHost): ThreadHooks => {
  const throttle = remote(service)
  const writers = createLongWriters({
    passed: walPassed,
    isRunning,
    poll: () => throttle.notify('check'),
    after: callLater,
  })
  onClose(() => writers.close())
  let isPrepared = false
  return {
    writeWatch: {
      began(session) {
        if (!isPrepared) throttle.notify('prepare')
        isPrepared = true
        writers.began(session)
      },
      ended: (session) => writers.ended(session),
    },
  }
}

export const largeTransactions: Feature = { open, inThread }

const isRunning = (pid: number): boolean => processActivity(pid)?.runnable === true

/**
 * Creates the write throttle.
 * @param connect opens a dedicated connection to the capture's database; called on the first write
 */
const openThrottle = (
  { inspector, localSessions, log, now }: DatabaseHost,
  capture: Capture,
  connect: () => Promise<Query>,
): WriteThrottle =>
  createWriteThrottle({
    open: async () => openWalMarkers(capture, await connect()),
    backendOf: (xid) => inspector.backendOf(xid),
    suspects: () =>
      [...localSessions].flatMap(([pid, { status }]) =>
        (status.writingSince ?? Infinity) <= now() - pollEveryMs ? pid : [],
      ),
    signal: sendSignal,
    isRunning,
    pause(ms) {
      for (const until = now() + ms; now() < until;);
    },
    now,
    onError: (error) => log.info({ err: error }, 'could not throttle a large transaction'),
  })
