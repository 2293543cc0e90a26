/** Takes the table locks of DDL on all nodes (table-locks.ts). */
import { callLater, createUpcallResponder, queryOf, sqlFile, type Feature, type Query } from '../../feature-api.ts'
import { tableLockUpcall } from './upcall.ts'
import { inThread, serveSessions } from './session.ts'
import { createTableLocks } from './table-locks.ts'

const stillLocksSql = `SELECT FROM pg_lock_status() l
  WHERE l.pid = $1 AND l.relation = ANY ($2::oid[]) AND l.mode = 'AccessExclusiveLock' LIMIT 1`

export const tableLocks: Feature = {
  builtinSql: sqlFile('features/table-locks/schema.sql', { aboutTables: tableLockUpcall }),
  open(host) {
    const { database, helpers, inspector, order, log } = host
    let closed = false
    let answers: Promise<Query> | undefined
    const onError = (error: unknown): void => {
      if (!closed) log.warn({ err: error, database }, 'could not lock tables for another node')
    }
    const locks = createTableLocks({
      ...host,
      after: callLater,
      others: () => host.topology().others.filter(host.topology().awaits),
      isAwaitedBy: (origin) => host.topology().isAwaitedBy(origin),
      acquireHelper: () => helpers.acquire(),
      releaseHelper: (helper) => helpers.release(helper),
      whenApplied: (position) => order.whenApplied(position),
      appendAdvisory: order.appendAdvisory,
      blockersOf: (pid) => inspector.transitiveBlockersOf(pid),
      stillLocks: (pid, tables) =>
        host.query(stillLocksSql, [pid, tables.map((line) => parseInt(line, 10))]).then(
          (rows) => rows.length > 0,
          () => true,
        ),
      isHeldBack: (pid) => host.submissions()?.isHeldBack(pid) === true,
      abort: (pid, conflict) => void host.submissions()?.abort(pid, conflict),
      openUpcall(asked) {
        const opening = (answers ??= host.connect('table lock answers').then(queryOf))
        return createUpcallResponder(asked, async (...args) => (await opening)(...args), onError)
      },
      onError,
    })
    const stopWatching = order.watch((certified) => locks.handleEntry(certified))
    host.lockReporters.add(locks.remoteLocks.lockReports)
    host.onClose(() => {
      host.lockReporters.delete(locks.remoteLocks.lockReports)
      closed = true
      stopWatching()
      locks.close()
    })
    return {
      claims: (record) => locks.remoteLocks.has(record),
      applyBySql: (position, records) => locks.remoteLocks.apply(position, records),
      releaseLocks: (pid) => locks.remoteLocks.preempt(pid),
      yieldLocks: (origin, xid) => locks.remoteLocks.yield(origin, xid)?.pid,
      holdsRemoteLocks: (pid) => locks.holds(pid),
      serve: () => serveSessions(locks),
    }
  },
  inThread,
}
