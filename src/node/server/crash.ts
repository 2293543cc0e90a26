/**
 * Finds the backend that has crashed the server. Its statement must not be replayed, because it would probably crash the next node too.
 * Only the postmaster learns how a backend has ended, and it records the first crash in its log before it ends the other backends.
 *
 * @module
 */
import { open, readFile } from 'node:fs/promises'
import { constants } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { silenceLimit } from '../../liveness/timers.ts'
import type { PostgresServer } from '../../postgres/index.ts'

const tailBytes = 256 * 1024
const pollMs = 10
/** How long the postmaster may take to notice a crash, in ms. */
const noticeMsMax = 1_000

/** A backend that receives SIGQUIT exits with code 2. */
const crashEntry =
  /("parallel worker" )?\(PID (\d+)\) (?:was terminated by signal (\d+)|exited with exit code 2\b)(?:.*\n.*?Failed process was running: \s*(.*(?:\n\t.*)*))?/g

export interface Crash {
  readonly pid: number
  readonly signal: number
  /** If the process was a parallel worker, its statement. The log does not name its leader. */
  readonly statement?: string
}

/** Returns the crash that follows the server's last start, if any. */
export function findCrash(log: string): Crash | undefined {
  const current = log.slice(log.lastIndexOf('starting PostgreSQL ') + 1)
  const found = [...current.matchAll(crashEntry)].at(-1)
  if (found === undefined) return undefined
  const [, worker, pid, signal = constants.signals.SIGQUIT, statement] = found
  return {
    pid: Number(pid),
    signal: Number(signal),
    ...(worker && statement ? { statement: statement.replaceAll('\n\t', '\n') } : {}),
  }
}

/** Returns true if the crashed process has worked for a backend with this SQL. The log has only the ASCII start of a statement. */
export function isCausedBy({ pid, statement = '' }: Crash, backendPid: number, sql: string): boolean {
  const start = /^[^?\\]{0,500}/.exec(statement)?.[0].replace(/[;\s]+$/, '') ?? ''
  return pid === backendPid || (start !== '' && sql.includes(start))
}

async function readTail(path: string): Promise<string> {
  await using file = await open(path)
  const position = Math.max(0, (await file.stat()).size - tailBytes)
  const { buffer, bytesRead } = await file.read({ buffer: Buffer.allocUnsafe(tailBytes), position })
  return buffer.toString('latin1', 0, bytesRead)
}

/** The line of postmaster.pid with the server's status, counted from 0 (LOCK_FILE_LINE_PM_STATUS in pidfile.h). */
const statusLine = 7

/** Returns false after a shutdown request, which the postmaster records before it signals its backends. */
export const isServerReady = async (dataDir: string): Promise<boolean> =>
  (await readFile(join(dataDir, 'postmaster.pid'), 'latin1').catch(() => '')).split('\n')[statusLine]?.trim() ===
  'ready'

export class CrashFinder {
  readonly #logFile: string
  #hasExited = false
  #search: Promise<Crash | undefined> | undefined

  constructor(server: Pick<PostgresServer, 'exited'>, logFile: string) {
    this.#logFile = logFile
    void Promise.allSettled([server.exited]).then(() => (this.#hasExited = true))
  }

  /** Call it after a backend has closed its connection without an error. Never rejects. */
  find(): Promise<Crash | undefined> {
    return (this.#search ??= this.#poll().finally(() => (this.#search = undefined)))
  }

  async #poll(): Promise<Crash | undefined> {
    using limit = silenceLimit(noticeMsMax)
    for (; ; await delay(pollMs)) {
      const isLast = this.#hasExited || limit.signal.aborted
      const crash = findCrash(await readTail(this.#logFile).catch(() => ''))
      if (crash || isLast) return crash
    }
  }
}
