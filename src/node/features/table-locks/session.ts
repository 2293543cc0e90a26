/**
 * Connects sessions to the remote table locks. A session reports the ends of its requests only while some session of the
 * database has requested locks.
 *
 * @module
 */
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { serviceKey, type ServingHooks, type ThreadHooks, type ThreadHost } from '../../feature-api.ts'
import type { TableLocks } from './table-locks.ts'

const service = serviceKey<Pick<TableLocks, 'requestEnded' | 'settled'> & { memory(): SharedArrayBuffer }>(
  'table locks',
)
const names = ['lockers'] as const

export const serveSessions = (locks: TableLocks): ServingHooks => {
  const shared = new SharedNumbers(names)
  const lockers = new Set<number>()
  const requestEnded = (pid: number, open: boolean): void => {
    locks.requestEnded(pid, open)
    if (!locks.holds(pid) && lockers.delete(pid)) shared.set('lockers', lockers.size)
  }
  return {
    upcalls: ({ pid }) => [
      {
        handleNotice(notice) {
          const isOurs = locks.handleNotice(pid, notice)
          if (isOurs) shared.set('lockers', lockers.add(pid).size)
          return isOurs
        },
        idle: () => locks.idle(pid),
        closed: () => requestEnded(pid, false),
        conditions: [],
      },
    ],
    service: service.provide({
      memory: () => shared.memory,
      requestEnded,
      settled: (pid, signal) => locks.settled(pid, signal),
    }),
  }
}

export const inThread = (host: ThreadHost): ThreadHooks => {
  const main = host.remote(service)
  const shared = new SharedNumbers(names, main.callSync('memory'))
  return {
    session: (session) => ({
      onRequestEnd(open) {
        if (shared.get('lockers') === 0) return
        // Without a savepoint, an error has released the transaction's locks.
        const holdsLocks = open && (session.state !== 'failed' || session.work.savepoints.length > 0)
        main.notify('requestEnded', session.backendPid, holdsLocks)
      },
      async beforeRetry(signal) {
        if (shared.get('lockers') > 0) await main.call('settled', session.backendPid, signal)
      },
    }),
  }
}
