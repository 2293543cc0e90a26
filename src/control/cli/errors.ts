/**
 * Exit codes of commands, and PostgreSQL-style formatting of their errors for stderr.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { systemCode } from '../../postgres/index.ts'

/**
 * 0: success. 1: failure. 2: usage error. 3: the cluster is down (the same code as in `pg_ctl status`). 4: a verification
 * found a difference. 5: it found none, but could not check everything.
 */
export const exitCodes = { done: 0, failed: 1, usage: 2, down: 3, different: 4, incomplete: 5 } as const

/**
 * Formats an error as `error: …`, DETAIL and HINT. A bug is shown with its stack trace. A system error is not a bug.
 */
export function formatCliError(thrown: unknown): string {
  if (!(thrown instanceof AllwriteError)) {
    if (thrown instanceof Error && systemCode(thrown) !== undefined) return `allwrite: error: ${thrown.message}\n`
    return `allwrite: internal error: ${thrown instanceof Error ? (thrown.stack ?? thrown.message) : String(thrown)}\n`
  }
  const lines = [`allwrite: error: ${thrown.message}`]
  if (thrown.detail !== undefined) lines.push(`DETAIL:  ${thrown.detail.replaceAll('\n', '\n         ')}`)
  if (thrown.hint !== undefined) lines.push(`HINT:  ${thrown.hint}`)
  return `${lines.join('\n')}\n`
}
