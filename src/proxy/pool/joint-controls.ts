/**
 * Runs the admin console's operations on the pools of all threads, and combines their results.
 *
 * @module
 */
import { addTotals, type Controls, type PoolEntry, type Snapshot } from '../admin/snapshot.ts'
import { mergeHotTables } from './conflicts/contention.ts'
import type { Siblings } from './siblings.ts'

const mergePools = (entries: readonly PoolEntry[]): PoolEntry[] => {
  const merged = new Map<string, PoolEntry>()
  for (const entry of entries) {
    const key = JSON.stringify([entry.user, entry.database])
    const other = merged.get(key)
    merged.set(key, {
      ...entry,
      ...(other && {
        totals: addTotals(entry.totals, other.totals),
        before: addTotals(entry.before, other.before),
        sinceMs: Math.max(entry.sinceMs, other.sinceMs),
        opening: entry.opening + other.opening,
      }),
    })
  }
  return [...merged.values()]
}

/** The fields that are not merged are the same in all threads. */
const mergeSnapshots = (one: Snapshot, other: Snapshot): Snapshot => ({
  ...one,
  pools: mergePools([...one.pools, ...other.pools]),
  clients: [...one.clients, ...other.clients],
  servers: [...one.servers, ...other.servers],
  hotTables: mergeHotTables([...one.hotTables, ...other.hotTables]),
  consoles: one.consoles + other.consoles,
  logins: one.logins + other.logins,
  memory: {
    rss: one.memory.rss,
    heapTotal: one.memory.heapTotal + other.memory.heapTotal,
    heapUsed: one.memory.heapUsed + other.memory.heapUsed,
    external: one.memory.external + other.memory.external,
  },
})

/** @param reload reloads the configuration of the whole proxy */
export const jointControls = (siblings: Siblings, reload: Controls['reload']): Controls => {
  const run = <Name extends Exclude<keyof Controls, 'reload'>>(operation: Name, ...args: Parameters<Controls[Name]>) =>
    siblings.call('all', 'administer', operation, args) as Promise<Awaited<ReturnType<Controls[Name]>>[]>
  return {
    snapshot: async () => (await run('snapshot')).reduce(mergeSnapshots),
    pause: async (database, signal) => void (await run('pause', database, signal)),
    resume: async (database) => (await run('resume', database)).includes(true),
    kill: async (database) => void (await run('kill', database)),
    killClient: async (id) => (await run('killClient', id)).includes(true),
    reconnect: async (database) => void (await run('reconnect', database)),
    reconnected: async (database, signal) => void (await run('reconnected', database, signal)),
    disable: async (database) => void (await run('disable', database)),
    enable: async (database) => void (await run('enable', database)),
    set: async (name, value) => void (await run('set', name, value)),
    reload,
  }
}
