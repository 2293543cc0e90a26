/**
 * The liveness probes for a server (watch.ts). Each component that the node needs is probed over a connection that no
 * other work blocks.
 *
 * Client backends are not probed. A stuck one affects only other clients, until it holds a lock that the apply worker
 * needs.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { probe as askPostmaster, isProcessBlocked } from '../../postgres/index.ts'
import type { Database } from '../database/database.ts'
import { queryOf, type LocalServer } from '../server/server.ts'
import type { Probe } from '../server/watch.ts'

const everyMs = 250
/**
 * The interval between actual requests to a postmaster that is running or sleeping, in ms. Each costs a fork, about 10
 * ms of CPU.
 */
const postmasterAskedEveryMs = 5_000
/** The wait for the postmaster's response is effectively unlimited. */
const postmasterWithinMsMax = 2 ** 31 - 1

export interface ServerProbesOptions {
  readonly server: LocalServer
  readonly dataDir: string
  /** Returns monotonic time in ms. */
  readonly now: () => number
  /** Returns the open databases. */
  readonly databases: () => readonly Pick<Database, 'ping' | 'workerPid' | 'openSessions'>[]
  /** Called if the data directory was removed while the server was running. */
  readonly onDataDirRemoved: () => void
}

export const createServerProbes = async (options: ServerProbesOptions): Promise<readonly Probe[]> => {
  const { server, databases } = options
  const query = queryOf(await server.connect('watch'))
  const backendPid = Number((await query('SELECT pg_backend_pid()::text AS pid'))[0]?.['pid'])
  // The server creates this file first and removes it last.
  const pidFile = join(options.dataDir, 'postmaster.pid')
  let postmasterAskedAt = -Infinity
  const answered = (): boolean => true
  const lost = (): boolean => false
  /** Probes several processes together. The silence is attributed to one that has not responded yet. */
  const all = (asked: () => readonly { readonly pid: number; readonly ping: () => Promise<void> }[]) => {
    const silent = new Set<number>()
    return {
      pid: () => [...silent][0] ?? asked()[0]?.pid,
      ask: async () => {
        const parts = asked().map(async ({ pid, ping }) => {
          silent.add(pid)
          await ping().finally(() => silent.delete(pid))
        })
        return Promise.all(parts).then(answered, lost)
      },
    }
  }
  const captures = all(() =>
    databases().flatMap(({ openSessions: opened }) =>
      opened === undefined ? [] : { pid: opened.capturePid, ping: () => opened.capture.ping() },
    ),
  )
  const workers = all(() => databases().flatMap(({ workerPid: pid, ping }) => (pid === undefined ? [] : { pid, ping })))
  return [
    {
      name: 'the postmaster',
      everyMs,
      mayStayBusy: false,
      pid: () => server.postgres.pid,
      ask: async () => {
        if (!existsSync(pidFile)) options.onDataDirRemoved()
        if (!isProcessBlocked(server.postgres.pid) && options.now() - postmasterAskedAt < postmasterAskedEveryMs)
          return true
        postmasterAskedAt = options.now()
        return (await askPostmaster(server.socketPath, postmasterWithinMsMax)) !== 'silent'
      },
    },
    {
      name: 'a backend',
      everyMs,
      mayStayBusy: false,
      pid: () => backendPid,
      ask: () => query('SELECT 1').then(answered, lost),
    },
    {
      name: 'the capture stream',
      everyMs,
      mayStayBusy: true,
      ...captures,
    },
    {
      name: 'the apply worker',
      everyMs,
      mayStayBusy: true,
      ...workers,
    },
  ]
}
