/**
 * Runs one PostgreSQL server as a child process.
 *
 * @module
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { chmodSync, closeSync, mkdirSync, openSync, readSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, assert } from '../core/errors.ts'
import { replaceFileSync } from '../wire/durable-file.ts'
import type { PostgresBinaries } from './binaries.ts'
import { checkDataDir, superuser } from './data-dir.ts'
import { assertReachable, ensureOwned, serverIdentity } from './identity.ts'
import {
  clusterName,
  dropHalfRemovedSlots,
  dropStaleLocks,
  stopLeftoverServer,
  processesOf,
} from './leftover-server.ts'
import { rotateClosedLog } from './log-rotation.ts'
import { probe } from './probe.ts'
import { processCommand, processCpuMs } from './proc.ts'
import { socketPathBytesMax } from './runtime-dir.ts'

/**
 * PostgreSQL's shutdown modes. `smart` waits for all clients to disconnect. `fast` stops now, with a checkpoint.
 * `immediate` stops now, and causes recovery at the next start.
 */
export type StopMode = 'smart' | 'fast' | 'immediate'

export interface PostgresExit {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

export interface PostgresOptions {
  readonly binaries: PostgresBinaries
  readonly dataDir: string
  /** The directory for the Unix socket. It is created if missing, with mode 0700, and the server's user owns it. */
  readonly socketDir: string
  /** The number in the socket name `.s.PGSQL.<port>`. It is a TCP port only if `settings` has listen_addresses. */
  readonly port: number
  /** Passed on the command line, where neither ALTER SYSTEM nor postgresql.conf can override them. */
  readonly settings?: Readonly<Record<string, string>>
  /**
   * The lines of pg_hba.conf. The default requires SCRAM on the socket, and allows replication only for the agent's
   * role.
   */
  readonly hba?: readonly string[]
  /** The server's log file. Output is appended. If the file is large at start-up, it is moved to `<name>.1`. */
  readonly logFile: string
  /** Called once when the server has exited, for any reason. */
  readonly onExit?: (exit: PostgresExit) => void
  /** The start fails if the server's recovery makes no progress in a period of this length, in ms. */
  readonly stalledMsMax?: number
  readonly signal?: AbortSignal
}

export interface PostgresServer extends AsyncDisposable {
  readonly pid: number
  readonly socketDir: string
  readonly port: number
  /**
   * Stops the server and waits for all its processes to exit. If that takes too long, it escalates to a more forceful
   * mode.
   */
  stop(mode: StopMode): Promise<PostgresExit>
  readonly exited: Promise<PostgresExit>
}

/**
 * How long to retry a start while the kernel is still cleaning up a killed predecessor ("lock file already exists").
 */
const lockedRetryMsMax = 3_000

/** The time allowed for each shutdown mode before escalating to the next. A busy server's checkpoint takes seconds. */
const stopStepMsMax = { smart: 30_000, fast: 30_000, immediate: 6_000 } as const

const stopSignal = { smart: 'SIGTERM', fast: 'SIGINT', immediate: 'SIGQUIT' } as const

/**
 * Only the agent may use replication or connect to template0, where sessions are not monitored (ADR 32).
 */
export const defaultHba: readonly string[] = [
  `local all,replication ${superuser} scram-sha-256`,
  'local template0 all reject',
  'local all all scram-sha-256',
]

/** Replaces a file that the server reads at each reload. The server never sees a part of it. */
export function writeAuthFile(dataDir: string, name: string, lines: readonly string[]): void {
  replaceFileSync(join(dataDir, name), `# written by allwrite\n${lines.join('\n')}\n`, {
    durable: false,
    beforeRename: (temporary) => ensureOwned(temporary, serverIdentity()),
  })
}

export const writeHba = (dataDir: string, lines: readonly string[]): void =>
  writeAuthFile(dataDir, 'pg_hba.conf', lines)

/** Matches the server's error if a predecessor's PID file or shared memory still exists. */
const lockedWords = /lock file ".*" already exists|pre-existing shared memory block/

/**
 * Crash recovery fails with this error if the creation of an unlogged table was rolled back just before the crash. It has then restored
 * the table's init fork, so the next recovery removes the file in time.
 */
const staleForkWords = /FATAL: +could not create file "base\/[\d/]+": File exists/

/**
 * Starts the server for a data directory and waits until it responds. It runs in its own session and outlives this
 * process.
 * @throws AllwriteError configuration (invalid directory or path) | postgres (it exited, or did not respond in time) |
 * cancelled
 */
export async function startPostgres(options: PostgresOptions): Promise<PostgresServer> {
  prepare(options)
  const retryUntil = performance.now() + lockedRetryMsMax
  for (let mayRepeatRecovery = true; ;) {
    dropStaleLocks(options.dataDir, socketPath(options.socketDir, options.port))
    if (processesOf(options.dataDir).length === 0) dropHalfRemovedSlots(options.dataDir)
    const logStart = fileSize(options.logFile)
    const started = launch(options)
    const failure = await whenReady(options, started)
    if (failure === undefined) return serverOf(options, started)
    await endStarted(options, started)
    if (options.signal?.aborted) throw new AllwriteError('cancelled', 'start of PostgreSQL cancelled')
    const words = tailOf(options.logFile, logStart)
    if (failure === 'ended' && lockedWords.test(words) && performance.now() < retryUntil) {
      await delay(100)
      continue
    }
    if (failure === 'ended' && mayRepeatRecovery && staleForkWords.test(words)) {
      mayRepeatRecovery = false
      continue
    }
    throw new AllwriteError(
      'postgres',
      failure === 'ended' ? 'PostgreSQL did not start' : 'PostgreSQL is not responding',
      {
        detail: words.trim() === '' ? 'It wrote nothing to its log.' : `Last log lines:\n${words.trim()}`,
        hint: `The full log is in "${options.logFile}".`,
      },
    )
  }
}

function prepare(options: PostgresOptions): void {
  const { binaries, dataDir, socketDir, port } = options
  const identity = serverIdentity()
  if (checkDataDir(dataDir, binaries.major) === 'absent') {
    throw new AllwriteError('configuration', `"${dataDir}" contains no database`)
  }
  const socket = socketPath(socketDir, port)
  if (Buffer.byteLength(socket) > socketPathBytesMax) {
    throw new AllwriteError('configuration', `the socket's path is too long: "${socket}"`, {
      detail: `The system allows ${socketPathBytesMax} bytes.`,
    })
  }
  for (const path of [dataDir, binaries.postgres, socket]) assertReachable(dirname(path), identity)
  chmodSync(dataDir, 0o700)
  mkdirSync(socketDir, { recursive: true, mode: 0o700 })
  chmodSync(socketDir, 0o700)
  ensureOwned(socketDir, identity)
  writeHba(dataDir, options.hba ?? defaultHba)
  rotateClosedLog(options.logFile)
}

interface Started {
  readonly child: ChildProcess
  readonly pid: number
  readonly exited: Promise<PostgresExit>
  ended(): boolean
}

function launch(options: PostgresOptions): Started {
  const identity = serverIdentity()
  const settings: Record<string, string> = {
    listen_addresses: '',
    log_destination: 'stderr',
    logging_collector: 'off',
    cluster_name: clusterName(options.dataDir),
    ...options.settings,
    unix_socket_directories: `"${options.socketDir}"`,
    unix_socket_permissions: '0700',
    port: String(options.port),
  }
  const flags = Object.entries(settings).flatMap(([name, value]) => ['-c', `${name}=${value}`])
  const log = openSync(options.logFile, 'a', 0o600)
  try {
    const child = spawn(options.binaries.postgres, ['-D', options.dataDir, ...flags], {
      // Use a new session, so that neither Ctrl-C in the terminal nor the agent's exit stops the server.
      detached: true,
      cwd: '/',
      // Do not pass the agent's environment (PGDATA, PGOPTIONS, secrets) to the server.
      env: { PATH: process.env['PATH'] ?? '/usr/bin:/bin', LC_ALL: 'C', ...options.binaries.env },
      stdio: ['ignore', log, log],
      ...(identity ? { uid: identity.uid, gid: identity.gid } : {}),
    })
    let done = false
    const exited = new Promise<PostgresExit>((resolve, reject) => {
      child.once('exit', (code, signal) => resolve({ code, signal }))
      child.once('error', (error) =>
        child.pid === undefined ? reject(AllwriteError.from(error, 'postgres')) : undefined,
      )
    }).finally(() => {
      done = true
    })
    exited.catch(() => undefined)
    return { child, pid: child.pid ?? 0, exited, ended: () => done }
  } finally {
    closeSync(log)
  }
}

async function whenReady(options: PostgresOptions, started: Started): Promise<undefined | 'ended' | 'silent'> {
  const { stalledMsMax = 600_000 } = options
  let deadline = performance.now() + stalledMsMax
  let workedMs = 0
  const socket = socketPath(options.socketDir, options.port)
  for (let waitMs = 5; ; waitMs = Math.min(waitMs * 1.5, 100)) {
    if (started.ended()) {
      await started.exited
      return 'ended'
    }
    if (options.signal?.aborted) return 'silent'
    if (performance.now() > deadline) {
      const before = workedMs
      workedMs = recoveryCpuMs(options.dataDir)
      if (Math.abs(workedMs - before) < progressCpuMsMin) return 'silent'
      deadline = performance.now() + stalledMsMax
    }
    if ((await probe(socket)) === 'ready' && !started.ended()) return undefined
    await Promise.race([delay(waitMs), started.exited])
  }
}

/** An idle checkpointer uses less CPU time than this between two checks, in ms. */
const progressCpuMsMin = 2

/** Returns the CPU time of the processes that replay the WAL and write the checkpoint that ends recovery, in ms. */
const recoveryCpuMs = (dataDir: string): number =>
  processesOf(dataDir)
    .filter((pid) => /: (startup|checkpointer)\b/.test(processCommand(pid)[0] ?? ''))
    .reduce((sum, pid) => sum + (processCpuMs(pid) ?? 0), 0)

async function endStarted(options: PostgresOptions, started: Started): Promise<void> {
  if (started.ended()) return
  started.child.kill('SIGQUIT')
  if (!(await within(started.exited, stopStepMsMax.immediate)))
    await stopLeftoverServer(options.dataDir, { kill: true })
}

function serverOf(options: PostgresOptions, started: Started): PostgresServer {
  const { child, pid, exited } = started
  assert(pid > 1, 'a responding server has a process ID')
  const { onExit } = options
  if (onExit) exited.then(onExit, () => undefined)
  const stop = async (mode: StopMode): Promise<PostgresExit> => {
    const steps: readonly StopMode[] =
      mode === 'immediate' ? ['immediate'] : mode === 'fast' ? ['fast', 'immediate'] : ['smart', 'fast', 'immediate']
    for (const step of steps) {
      if (started.ended()) break
      child.kill(stopSignal[step])
      if (await within(exited, stopStepMsMax[step])) break
    }
    // Check even if the postmaster has exited, because a killed postmaster leaves backends behind.
    if (!started.ended() || processesOf(options.dataDir).length > 0)
      await stopLeftoverServer(options.dataDir, { kill: true })
    return exited
  }
  return {
    pid,
    socketDir: options.socketDir,
    port: options.port,
    stop,
    exited,
    [Symbol.asyncDispose]: async () => {
      await stop('fast')
    },
  }
}

async function within(promise: Promise<unknown>, ms: number): Promise<boolean> {
  const timer = new AbortController()
  try {
    return await Promise.race([promise.then(() => true), delay(ms, false, { signal: timer.signal }).catch(() => false)])
  } finally {
    timer.abort()
  }
}

const socketPath = (directory: string, port: number): string => join(directory, `.s.PGSQL.${port}`)

function fileSize(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0
}

/** Returns the end of the log output written after the offset `from`, at most 2 kB. */
function tailOf(path: string, from: number): string {
  const size = fileSize(path)
  const start = Math.max(from <= size ? from : 0, size - 2048)
  const file = openSync(path, 'r')
  try {
    const bytes = Buffer.alloc(Math.max(size - start, 0))
    return bytes.toString('utf8', 0, readSync(file, bytes, 0, bytes.length, start))
  } finally {
    closeSync(file)
  }
}
