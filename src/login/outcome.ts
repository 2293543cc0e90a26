/**
 * Determines the outcome of a statement whose node fails before responding (ADR 29). This module has the IDs under which
 * commits are counted, and the error to report if the response is lost.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../core/errors.ts'

/** How long to wait for the response to a statement that is known to have committed, in ms. */
export const committedResponseMsMax = 1_000

/** Creates the error for an autocommit statement that committed but whose response was lost. */
export const responseLostError = (): AllwriteError =>
  new AllwriteError('unavailable', 'lost connection to node before the statement result was received', {
    sqlState: '08007',
    detail: 'The transaction is committed.',
    hint: 'Do not run it again.',
  })

/** Returns the first 8 digits of every connection id for this node: a fixed marker and the node's number. */
export const connectionIdPrefix = (node: number): string => `a11c${node.toString(16).padStart(4, '0')}`

/**
 * Generates a secret id for a row of `allwrite.connection`: 32 hexadecimal digits. The prefix identifies the node that
 * removes the row if it is abandoned.
 * @param machine that of the proxy, which the next four digits identify, or 0
 * @param proxy the next six digits
 */
export const newConnectionId = (node: number, machine = 0, proxy = unknownProxy): string =>
  connectionIdPrefix(node) +
  (machine > 0xffff ? 0 : machine).toString(16).padStart(4, '0') +
  proxy +
  randomBytes(7).toString('hex')

/** Returns the machine of the proxy that has opened a connection, or 0. */
export const machineOfConnection = (id: string): number => Number.parseInt(id.slice(8, 12), 16)

/** The ID of a proxy whose exit no supervisor would notice. */
const unknownProxy = '000000'

/** Returns the ID by which supervisors report that a proxy process is running. @param instance a UUID of that process */
export const proxyIdOf = (instance: string): string => instance.slice(0, unknownProxy.length)

/** Returns true if the proxy that has opened a connection is known to have exited (ADR 119). */
export function hasProxyExited(id: string, running: ReadonlySet<string> | undefined): boolean {
  const proxy = id.slice(12, 18)
  return proxy !== unknownProxy && running?.has(proxy) === false
}
