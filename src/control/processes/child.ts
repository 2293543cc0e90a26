/**
 * Keeps one cluster process running. It starts the process or adopts it from an earlier supervisor, restarts it if it
 * dies, and stops it within a time limit.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { closeSync, existsSync, openSync, readFileSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError, assert } from '../../core/errors.ts'
import {
  terminateProcess,
  findProcesses,
  isRunning,
  rotateClosedLog,
  processCommand,
  processStart,
  signalProcess,
  errorTextOf,
  type FoundProcess,
} from '../../postgres/index.ts'
import { connectToProcess, type ProcessConnection } from '../ipc/channel.ts'
import { type ChildMessage, type ParentMessage } from '../ipc/messages.ts'
import { hungMsMax } from '../../liveness/silence.ts'
import { readJson, writeJson } from '../json.ts'

export interface ChildOptions {
  /** The name used in messages and file names, such as `journal`, `n1` or `proxy`. */
  readonly name: string
  readonly program: string
  /** Identifies the build of Allwrite that the process runs. */
  readonly build: string
  /** Returns the current configuration of the process. */
  readonly config: () => object
  /** The path of the configuration file. A running process is identified by this argument. */
  readonly configPath: string
  /** The socket on which the process listens for the supervisor (channel.ts). */
  readonly socketPath: string
  readonly logFile: string
  /** How the process is asked to stop: by a message or by SIGTERM. */
  readonly stopBy: 'message' | 'signal'
  /** If this returns true, start-up failures that the process reports as transient are retried without limit. */
  readonly retriesForever?: () => boolean
  readonly onMessage?: (message: ChildMessage) => void
  /** Called before each start to create the process's prerequisites. If it throws, the start has failed. */
  readonly onLaunch?: () => void
  /** Called after the process has been spawned. */
  readonly onStart?: () => void
  /** Called after the process has exited. `wanted` is true if the exit was requested. */
  readonly onEnd?: (how: string, wanted: boolean) => void
}

export interface Child {
  readonly pid: number | undefined
  /** Whether the process should be running. It is false after `stop` and `kill`. */
  readonly wanted: boolean
  /**
   * True if the process was adopted, and its build or configuration differs from the one that a new start would use.
   */
  readonly isOutdated: boolean
  /** Rewrites the configuration file, for a process that rereads it. */
  writeConfig(): void
  /** If the process is running, rewrites its configuration file and sends it SIGHUP. */
  reload(): void
  /**
   * Adopts a process that an earlier supervisor left running, and resolves when it has reported its state. A process
   * that does not respond is terminated.
   * @returns whether a process was adopted
   */
  takeOver(): Promise<boolean>
  /**
   * Starts the process unless it is running, and resolves when it reports `ready`.
   * @throws AllwriteError unavailable if the process reports a fatal error, or exits {@link startAttemptsMax} times
   * before it is ready. In the second case the error includes the last lines of its log.
   */
  start(): Promise<void>
  /** Rejects a pending `start`. The process keeps running, and is restarted if it exits. */
  rejectStart(error: Error): void
  /**
   * Asks a ready process to reopen with its current configuration, which is faster than a restart.
   * @returns true if it is ready again, false if it exited or could not be asked
   */
  reopen(): Promise<boolean>
  /**
   * Asks the process to stop, and kills it after `withinMs` plus `drainMs`, the time allowed for open work. It is not
   * restarted.
   */
  stop(withinMs: number, drainMs?: number): Promise<void>
  /** Sends SIGKILL. The process is not restarted. */
  kill(): Promise<void>
  /**
   * Stops the process and keeps it down until `resume`. Unlike `stop`, it does not cancel a pending `start`.
   * @param withinMs the time after which SIGKILL follows SIGTERM. If it is 0, only SIGKILL is sent.
   */
  suspend(withinMs: number): Promise<void>
  resume(): void
  /** Leaves the process running for the next supervisor to adopt. */
  release(): void
  send(message: ParentMessage): void
}

/** The delay before a restart, in ms. It doubles each time, so that a crash loop does not overload the machine. */
const backoffMs = { first: 100, max: 5_000 } as const

/** If a process has been ready for this long, its restart delay is reset to the first value. In ms. */
const steadyAfterMs = 10_000

/** The number of failed starts after which `start` rejects. */
const startAttemptsMax = 4

/** The polling interval for detecting the exit of an adopted process, in ms. */
const pollEveryMs = 50

interface Running extends FoundProcess {
  /** Resolves with a description of how the process exited. */
  readonly ended: Promise<string>
}

export function createChild(options: ChildOptions): Child {
  const { name, configPath, socketPath } = options
  let running: Running | undefined
  let follower: ProcessConnection | undefined
  let ended = Promise.resolve()
  let wanted = false
  let isReady = false
  let isOutdated = false
  let isSuspended = false
  let pauseMs: number = backoffMs.first
  let restart: NodeJS.Timeout | undefined
  let reopened: (() => void) | undefined
  let waiter: { resolve: () => void; reject: (error: Error) => void; failures: number } | undefined

  /** Handles an exit or a failed spawn: reports it and, if the process is still wanted, schedules a restart. */
  const onDown = (how: string, fatal: string | undefined, readyAt: number | undefined, mayPass = false) => {
    const expected = !wanted || isSuspended
    if (!expected) {
      if (readyAt !== undefined && performance.now() - readyAt > steadyAfterMs) pauseMs = backoffMs.first
      if (!mayPass) failedStart(how, fatal)
    }
    options.onEnd?.(how, expected)
    if (wanted && !isSuspended) {
      restart = setTimeout(spawnOnce, pauseMs)
      pauseMs = Math.min(pauseMs * 2, backoffMs.max)
    }
  }

  /** @param onResponse called once the process has reported its current state */
  const follow = (started: Running, onResponse?: () => void) => {
    running = started
    isReady = false
    let readyAt: number | undefined
    let fatal: string | undefined
    let mayPass = false
    const followed = connectToProcess(socketPath, (message) => {
      if (message.type === 'fatal') {
        fatal = message.message
        mayPass = message.mayPass && options.retriesForever?.() === true
      }
      if (message.type === 'ready') {
        isReady = true
        readyAt = performance.now()
        reopened?.()
        waiter?.resolve()
        waiter = undefined
      }
      options.onMessage?.(message)
      if (message.type === 'here') onResponse?.()
    })
    follower = followed
    ended = started.ended.then(async (how) => {
      await followed.closed
      followed[Symbol.dispose]()
      if (running !== started) return
      running = undefined
      onDown(how, fatal, readyAt, mayPass)
    })
  }

  const spawnOnce = () => {
    if (isSuspended) return
    assert(running === undefined, 'at most one process runs at a time')
    let started: Running
    try {
      options.onLaunch?.()
      writeJson(configPath, options.config())
      started = launch(options)
    } catch (thrown) {
      // The supervisor must survive errors such as a full disk or a deleted directory.
      return onDown(`could not be started: ${errorTextOf(thrown)}`, undefined, undefined)
    }
    isOutdated = false
    follow(started)
    options.onStart?.()
  }

  const failedStart = (how: string, fatal: string | undefined) => {
    if (!waiter || (++waiter.failures < startAttemptsMax && fatal === undefined)) return
    wanted = false
    waiter.reject(
      new AllwriteError('unavailable', fatal ?? `${name} did not start (${how})`, {
        // A fatal message already states the cause. The log would only repeat it, after those of earlier starts.
        ...(fatal === undefined ? { detail: `Last lines of its log:\n${logTail(options.logFile)}` } : {}),
        hint: `The full log is in "${options.logFile}".`,
      }),
    )
    waiter = undefined
  }

  const giveUp = () => {
    wanted = false
    clearTimeout(restart)
    waiter?.reject(new AllwriteError('cancelled', `the start of ${name} was cancelled`))
    waiter = undefined
  }

  const kill = async () => {
    giveUp()
    if (running) signalProcess(running, 'SIGKILL')
    await ended
  }

  return {
    get pid() {
      return running?.pid
    },
    get wanted() {
      return wanted
    },
    get isOutdated() {
      return isOutdated && running !== undefined
    },
    writeConfig: () => writeJson(configPath, options.config()),
    reload() {
      if (running === undefined) return
      writeJson(configPath, options.config())
      signalProcess(running, 'SIGHUP')
    },
    async takeOver() {
      const found = findChildren().get(configPath)
      if (found === undefined) return false
      const [, ...command] = processCommand(found.pid)
      if (command[2] !== socketPath) {
        await terminateProcess(name, found, hungMsMax)
        return false
      }
      isOutdated =
        command.join('\0') !== argumentsOf(options).join('\0') ||
        JSON.stringify(readJson(configPath)) !== JSON.stringify(JSON.parse(JSON.stringify(options.config())))
      wanted = true
      const responded = new Promise<boolean>((resolve) =>
        follow({ ...found, ended: endOf(found) }, () => resolve(true)),
      )
      const tooLate = delay(hungMsMax, false, { ref: false })
      if (!(await Promise.race([responded, tooLate, ended.then(() => false)]))) await kill()
      return running !== undefined
    },
    start() {
      // An adopted process is already marked as wanted.
      assert(!wanted || running !== undefined || isSuspended, 'start() is not called while a restart is pending')
      if (wanted && isReady) return Promise.resolve()
      return new Promise((resolve, reject) => {
        waiter = { resolve, reject, failures: 0 }
        if (wanted) return
        wanted = true
        pauseMs = backoffMs.first
        spawnOnce()
      })
    },
    rejectStart(error) {
      waiter?.reject(error)
      waiter = undefined
    },
    async reopen() {
      // A different build may not support the `reopen` message.
      if (running === undefined || !isReady || isOutdated) return false
      writeJson(configPath, options.config())
      const isReadyAgain = new Promise<boolean>((resolve) => (reopened = () => resolve(true)))
      if (follower?.send({ type: 'reopen' }) !== true) return false
      return Promise.race([isReadyAgain, running.ended.then(() => false)])
    },
    async stop(withinMs, drainMs = 0) {
      giveUp()
      const stopped = running
      if (!stopped) return
      const isAsked = options.stopBy === 'message' && follower?.send({ type: 'stop', drainMs }) === true
      if (!isAsked) signalProcess(stopped, 'SIGTERM')
      const timer = setTimeout(() => signalProcess(stopped, 'SIGKILL'), withinMs + drainMs)
      await ended
      clearTimeout(timer)
    },
    kill,
    async suspend(withinMs) {
      isSuspended = true
      isReady = false
      clearTimeout(restart)
      const stopped = running
      if (!stopped) return
      if (withinMs > 0) signalProcess(stopped, 'SIGTERM')
      const timer = setTimeout(() => signalProcess(stopped, 'SIGKILL'), withinMs)
      await ended
      clearTimeout(timer)
    },
    resume() {
      if (!isSuspended) return
      isSuspended = false
      pauseMs = backoffMs.first
      if (wanted) spawnOnce()
    },
    release() {
      running = undefined
      giveUp()
      follower?.[Symbol.dispose]()
    },
    send: (message) => void follower?.send(message),
  }
}

/** Returns all running child processes by configuration path, whichever installation started them. */
export const findChildren = (): ReadonlyMap<string, FoundProcess> =>
  findProcesses(([, program = '', config]) => (program.endsWith('.js') ? config : undefined))

const endOf = async (found: FoundProcess): Promise<string> => {
  while (isRunning(found)) await delay(pollEveryMs, undefined, { ref: false })
  return 'exit status unknown'
}

const argumentsOf = ({ program, configPath, socketPath, build }: ChildOptions): readonly string[] => [
  program,
  configPath,
  socketPath,
  build,
]

function launch(options: ChildOptions): Running {
  const { logFile } = options
  // A running process rotates its own log. This covers one that keeps failing before it gets that far.
  rotateClosedLog(logFile)
  const log = openSync(logFile, 'a', 0o600)
  try {
    // Detached, so that Ctrl-C in the terminal reaches only the supervisor, which stops its processes in order.
    const child = spawn(process.execPath, argumentsOf(options), { detached: true, stdio: ['ignore', log, log] })
    let failure = 'could not spawn the process'
    child.on('error', (error) => (failure = error.message))
    const { pid } = child
    if (pid === undefined) throw new Error(failure)
    const ended = new Promise<string>((resolve) => {
      child.once('exit', (code, signal) => resolve(signal ?? `exit code ${code}`))
    })
    // The child may outlive the supervisor, so only the follower's connection keeps the event loop alive.
    child.unref()
    return { pid, start: processStart(pid), ended }
  } finally {
    closeSync(log)
  }
}

/** Returns the last lines of a log, for an error's DETAIL. */
function logTail(path: string): string {
  const text = existsSync(path) ? readFileSync(path, 'utf8') : ''
  return text.trimEnd().split('\n').slice(-12).join('\n').slice(-2000) || '(empty)'
}
