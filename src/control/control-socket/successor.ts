/**
 * Runs the supervisor of a newly installed release in place of this process's own.
 *
 * `process.execve` is experimental, and a terminal, a service manager or a container waits for the process that
 * it started. That process therefore stays as the parent of its successor: it forwards signals, and exits with the same code.
 * At a later upgrade the successor asks its parent for the next one and exits, so there is never more than one parent.
 *
 * The environment variables, the output of the start check and the message below pass between releases, and must stay compatible.
 *
 * @module
 */
import { execFile, spawn } from 'node:child_process'
import { constants } from 'node:os'
import { promisify } from 'node:util'
import * as v from 'valibot'
import { parseAs, text } from '../../core/json-schema.ts'
import { AllwriteError } from '../../core/errors.ts'
import { fieldsOf } from '../json.ts'

/** An installation of Allwrite that is to take over a running cluster. */
export interface Successor {
  /** The path of the Node.js binary. */
  readonly node: string
  /** The compiled entry point of its command line. */
  readonly cli: string
  /** Its build ID (installation/build-id.ts). */
  readonly build: string
}

const parentVariable = 'ALLWRITE_HAS_PARENT'
const checkVariable = 'ALLWRITE_CHECK_START'
const checkWithinMsMax = 60_000

/** @throws AllwriteError protocol if the value has another shape */
export function parseSuccessor(value: unknown): Successor {
  const { node, cli, build } = fieldsOf(value)
  if (typeof node === 'string' && typeof cli === 'string' && typeof build === 'string') return { node, cli, build }
  throw new AllwriteError('protocol', 'incomplete upgrade request')
}

/** The result of a successful start check. */
export interface StartCheck {
  readonly release: string
  /** The value of `--pg-bin`, which may come from the arguments, the environment or a configuration file. */
  readonly pgBin: string | null
}

export const printStartCheck = (check: StartCheck): void => void process.stdout.write(`${JSON.stringify(check)}\n`)

/** Returns true if this process is only to check that it could start, and to print the result. */
export const isStartCheck = (): boolean => process.env[checkVariable] !== undefined

/**
 * Runs the successor's start-up checks with the old supervisor's options, while that supervisor is still in place.
 * @throws AllwriteError configuration if they fail
 */
export async function checkSuccessor({ node, cli }: Successor): Promise<StartCheck> {
  const options = { env: { ...process.env, [checkVariable]: '1' }, timeout: checkWithinMsMax }
  try {
    const { stdout } = await promisify(execFile)(node, [cli, ...process.argv.slice(2)], options)
    return parseAs(v.object({ release: text, pgBin: v.nullish(text, null) }), JSON.parse(stdout), 'unexpected output')
  } catch (thrown) {
    // The error's own message quotes the arguments, which may include a join token.
    const { stderr, code, signal } = fieldsOf(thrown)
    throw new AllwriteError('configuration', 'the installed release cannot start with the options of the running one', {
      detail:
        (typeof stderr === 'string' && stderr.trim()) ||
        `"${node}" failed: ${thrown instanceof SyntaxError ? 'unexpected output' : String(code ?? signal)}`,
      hint: 'Nothing was changed. Correct the problem, and run "allwrite upgrade" again.',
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

function runSuccessor({ node, cli }: Successor): Promise<{ code: number; next: Successor | undefined }> {
  // Detached, because otherwise Ctrl-C would reach it twice, and a second signal kills the cluster.
  const child = spawn(node, [cli, ...process.argv.slice(2)], {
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
