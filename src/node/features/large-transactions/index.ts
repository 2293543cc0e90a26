/**
 * Connects the large-transaction handling of one database to the node's other components.
 *
 * @module
 */
import { clusterVersions } from '../../../core/cluster-version.ts'
import type { WrittenTables } from '../../../core/writeset.ts'
import { processActivity, sendSignal } from '../../../postgres/index.ts'
import { createWriteThrottle, openWalMarkers, type WriteThrottle } from './write-throttle.ts'
import { createLargeTransactions } from './large-transactions.ts'
import { createLongWriters } from './long-writers.ts'
import {
  callLater,
  type Capture,
  type CaptureWatch,
  type DatabaseHooks,
  type DatabaseHost,
  type Feature,
  type Query,
  type Writeset,
} from '../../feature-api.ts'

/**
 * The size in bytes (tens of thousands of rows) up to which the apply worker is fast enough not to delay other commits
 * for long.
 */
const workerBytesMax = 2 * 1024 * 1024

const sizeOf = ({ changes }: WrittenTables): number => (changes.kind === 'chunked' ? changes.byteLength : 0)

const isWorthIt = ({ schema, clusterVersion }: DatabaseHost, writeset: Writeset): boolean => {
  if (writeset.schemaChange) return writeset.slowDdl !== undefined && clusterVersion() >= clusterVersions['0.4.0']
  // Loading generated values changes catalog rows, which a speculative apply of rows must not keep locked.
  if (writeset.truncates === true || writeset.loads?.some(({ generated }) => generated) === true) return false
  return (writeset.together === true && sizeOf(writeset) > workerBytesMax) || schema.requiresSqlApply(writeset)
}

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
  return {
    claims: (record) => applier.has(record),
    commitPrepared: applier.commit,
    applyingPid: () => applier.committingPid,
    releaseLocks: (pid) => applier.preempt(pid),
    requestSpeculativeApply: (writeset, xid) => transactions.send(writeset, xid),
    watchCapture: (capture, connect) => openThrottle(host, capture, () => connect('brake')),
  }
}

export const largeTransactions: Feature = { open }

const isRunning = (pid: number): boolean => processActivity(pid)?.runnable === true

/**
 * Creates the write throttle.
 * @param connect opens a dedicated connection to the capture's database; called on the first write
 */
const openThrottle = (
  { inspector, log, now }: DatabaseHost,
  capture: Capture,
  connect: () => Promise<Query>,
): CaptureWatch => {
  const throttle: WriteThrottle = createWriteThrottle({
    open: async () => openWalMarkers(capture, await connect()),
    backendOf: (xid) => inspector.backendOf(xid),
    suspects: () => writers.backends(),
    signal: sendSignal,
    isRunning,
    pause(ms) {
      for (const until = now() + ms; now() < until;);
    },
    now,
    onError: (error) => log.info({ err: error }, 'could not throttle a large transaction'),
  })
  const writers = createLongWriters({
    passed: () => capture.passed,
    isRunning,
    look: () => throttle.check(),
    after: callLater,
  })
  return {
    began(session) {
      throttle.prepare()
      writers.began(session)
    },
    ended: (session) => writers.ended(session),
    grown: (transaction) => throttle.grown(transaction),
    close() {
      writers.close()
      throttle.close()
    },
  }
}
