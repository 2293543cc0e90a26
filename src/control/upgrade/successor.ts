/**
 * Runs the supervisor of a newly installed release in place of this process's own.
 *
 * Node.js 20 cannot replace a process's program, and a terminal, a service manager or a container waits for the process that
 * it started. That process therefore stays as the parent of its successor: it forwards signals, and exits with the same code.
 * At a later upgrade the successor asks its parent for the next one and exits, so there is never more than one parent.
 *
 * The environment variable and the message below pass between releases, and must stay compatible.
 *
 * @module
 */
import { execFile, spawn } from 'node:child_process'
import { constants } from 'node:os'
import { promisify } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import { errorTextOf } from '../../postgres/index.ts'
import { fieldsOf } from '../json.ts'

/** An installation of Allwrite that is to take over a running cluster. */
export interface Successor {
  /** The path of the Node.js binary. */
  readonly node: string
  /** The compiled entry point of its command line. */
  readonly cli: string
  /** Its build ID (main/supervisor.ts). */
  readonly build: string
  /** Options to add to those that the running supervisor was started with. */
  readonly args: readonly string[]
}

const parentVariable = 'ALLWRITE_HAS_PARENT'
const versionWithinMsMax = 30_000

/** @throws AllwriteError protocol if the value has another shape */
export function parseSuccessor(value: unknown): Successor {
  const { node, cli, build, args } = fieldsOf(value)
  if (typeof node === 'string' && typeof cli === 'string' && typeof build === 'string' && Array.isArray(args))
    return { node, cli, build, args: args.map(String) }
  throw new AllwriteError('protocol', 'incomplete upgrade request')
}

/**
 * Checks that this process's user can run the successor, while the old supervisor is still in place.
 * @returns its release
 * @throws AllwriteError configuration
 */
export async function readRelease({ node, cli }: Successor): Promise<string> {
  try {
    return (await promisify(execFile)(node, [cli, '--version'], { timeout: versionWithinMsMax })).stdout.trim()
  } catch (thrown) {
    throw new AllwriteError('configuration', `the supervisor cannot run "${cli}"`, {
      detail: errorTextOf(thrown),
      hint: "Install the release and Node.js where the cluster's user can read them.",
    })
  }
}

/**
 * If this process is a successor, ties it to its parent. Call it before starting any other process.
 * @returns the function that starts this process's own successor, and resolves with the code to exit with
 */
export function claimSuccession(): (successor: Successor) => Promise<number> {
  const hasParent = process.env[parentVariable] !== undefined && process.send !== undefined
  delete process.env[parentVariable]
  if (!hasParent) return runSuccessors
  // Killing the parent must have the effect of killing the supervisor, so that a service manager can start a new one.
  process.once('disconnect', () => process.exit(1))
  process.channel?.unref()
  return (successor) => new Promise((resolve) => void process.send?.({ successor }, () => resolve(0)))
}

async function runSuccessors(first: Successor): Promise<number> {
  for (let successor = first; ;) {
    const { code, next } = await runSuccessor(successor)
    if (next === undefined) return code
    successor = next
  }
}

function runSuccessor({ node, cli, args }: Successor): Promise<{ code: number; next: Successor | undefined }> {
  // Detached, because otherwise Ctrl-C would reach it twice, and a second signal kills the cluster.
  const child = spawn(node, [cli, ...process.argv.slice(2), ...args], {
    detached: true,
    stdio: ['inherit', 'inherit', 'inherit', 'ipc'],
    env: { ...process.env, [parentVariable]: '1' },
  })
  const forward = (signal: NodeJS.Signals): void => void child.kill(signal)
  const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const
  for (const signal of signals) process.on(signal, forward)
  let next: Successor | undefined
  child.on('message', (message) => (next = parseSuccessor(fieldsOf(message)['successor'])))
  return new Promise((resolve, reject) => {
    child.once('error', reject)
    child.once('close', (code, signal) => {
      for (const name of signals) process.off(name, forward)
      // A shell reports a process that was killed in the same way.
      resolve({ code: code ?? 128 + (signal === null ? 0 : constants.signals[signal]), next })
    })
  })
}
