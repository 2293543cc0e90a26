/**
 * The client for a supervisor's control socket, used by other processes.
 *
 * @module
 */
import { connect } from 'node:net'
import { resolve as resolvePath } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { systemCode } from '../../postgres/index.ts'
import type { Command, ControlResponse, ControlRequest, ControlResult, ProgressCallback } from './server.ts'
import { jsonLine, readJsonLines } from '../ipc/json-lines.ts'
import { fieldsOf } from '../json.ts'
import { findSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import type { ClusterStatus } from '../model/status.ts'
import type { Successor } from './successor.ts'

/** The timeout for an ordinary command, in ms. */
const answerWithinMsMax = 180_000
/**
 * The timeout for commands that start or drain nodes. Each start may include crash recovery or copying a large
 * database.
 */
const startWithinMsMax = 24 * 3_600_000
/** `allwrite reload` must also finish if the supervisor hangs, and a registry change if the network is partitioned. */
const shortWithinMsMax: Partial<Record<Command, number>> = {
  cancel: 5_000,
  reload: 10_000,
  logs: 10_000,
  registry: 25_000,
}
const long: ReadonlySet<Command> = new Set([
  'start',
  'add',
  'remove',
  'restart',
  'drain',
  'write-node',
  'region',
  'upgrade',
  'rotate',
  'wait_and_stop',
])

/**
 * Runs one command on the supervisor of `dir`.
 * @param onProgress receives the progress lines of long-running commands
 * @returns the status after the command, or undefined if no supervisor is running
 * @throws AllwriteError unavailable with the supervisor's error text, or if it does not respond; configuration if the
 * cluster belongs to another user
 */
export async function requestSupervisor(
  dir: string,
  request: ControlRequest | Command,
  onProgress: ProgressCallback = () => undefined,
): Promise<ClusterStatus | undefined> {
  const runtime = findSocketDir(resolvePath(dir))
  if (runtime === undefined) return undefined
  const asked: ControlRequest = typeof request === 'string' ? { command: request } : request
  const result = await sendControlRequest(socketsIn(runtime).control, asked, onProgress)
  return result?.status
}

/**
 * Returns the command line with which another machine joins, or undefined if no supervisor is running.
 * @param proxy the name of a new proxy token. The command line then starts a remote proxy.
 * @throws as {@link requestSupervisor}
 */
export async function requestJoinToken(
  dir: string,
  address: string | undefined,
  proxy?: string,
): Promise<string | undefined> {
  const runtime = findSocketDir(resolvePath(dir))
  if (runtime === undefined) return undefined
  return (
    await sendControlRequest(socketsIn(runtime).control, {
      ...(proxy === undefined ? { command: 'token' } : { command: 'proxy_token', name: proxy }),
      ...(address !== undefined && { address }),
    })
  )?.token
}

/**
 * Returns a one-time link to the console, or undefined if no supervisor is running.
 * @throws as {@link requestSupervisor}
 */
export async function requestConsoleLink(dir: string): Promise<string | undefined> {
  const runtime = findSocketDir(resolvePath(dir))
  if (runtime === undefined) return undefined
  return (await sendControlRequest(socketsIn(runtime).control, { command: 'console' }))?.link
}

/**
 * Asks the supervisor to bring this machine to the successor's build (ControlTarget.upgrade).
 * @throws as {@link requestSupervisor}, and also if no supervisor is running
 */
export async function requestUpgrade(
  dir: string,
  successor: Successor,
  onProgress: ProgressCallback,
): Promise<{ readonly status: ClusterStatus; readonly isHandingOver: boolean }> {
  const runtime = findSocketDir(resolvePath(dir))
  const request = { command: 'upgrade', successor } as const
  const result = runtime && (await sendControlRequest(socketsIn(runtime).control, request, onProgress))
  if (!result) throw new AllwriteError('unavailable', 'the supervisor has exited')
  return { status: result.status, isHandingOver: result.isHandingOver === true }
}

/**
 * Like {@link requestSupervisor}, but takes the socket path of any supervisor.
 * @param peer its name in errors
 */
export async function sendControlRequest(
  path: string,
  request: ControlRequest,
  onProgress: ProgressCallback = () => undefined,
  peer = 'the supervisor',
): Promise<Extract<ControlResult, { ok: true }> | undefined> {
  const { command } = request
  const withinMs = long.has(command) ? startWithinMsMax : (shortWithinMsMax[command] ?? answerWithinMsMax)
  const result = await exchange(path, jsonLine(request), withinMs, onProgress, peer)
  if (result === undefined || result.ok) return result
  const { message, ...details } = result.error
  throw new AllwriteError('unavailable', message, details)
}

function exchange(
  path: string,
  request: string,
  withinMs: number,
  onProgress: ProgressCallback,
  peer: string,
): Promise<ControlResult | undefined> {
  return new Promise((resolve, reject) => {
    const socket = connect({ path })
    let result: ControlResult | undefined
    const timer = setTimeout(
      () => socket.destroy(new AllwriteError('unavailable', `${peer} is not responding`)),
      withinMs,
    )
    socket.once('connect', () => socket.write(request))
    readJsonLines(socket, (message) => {
      if (!isResponse(message)) throw new AllwriteError('protocol', 'unexpected response from the supervisor')
      if ('progress' in message) onProgress(message.progress)
      else if ('ok' in message) result = message
    })
    socket.once('error', (error) => {
      clearTimeout(timer)
      const code = systemCode(error)
      if (code === 'ENOENT' || code === 'ECONNREFUSED') resolve(undefined)
      else if (error instanceof AllwriteError) reject(error)
      else reject(new AllwriteError('unavailable', `lost connection to ${peer}: ${error.message}`, { cause: error }))
    })
    socket.once('end', () => {
      clearTimeout(timer)
      if (result) resolve(result)
      else reject(new AllwriteError('unavailable', `${peer} exited before it responded`))
    })
  })
}

/** Checks only the basic shape, because the socket is private and the supervisor has the same or a similar version. */
function isResponse(message: unknown): message is ControlResponse {
  const { ok, progress } = fieldsOf(message)
  return typeof ok === 'boolean' || typeof progress === 'string'
}
