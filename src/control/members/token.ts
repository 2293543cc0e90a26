/**
 * Join tokens: `aw1.<SHA-256 of the authority's certificate>.<validity>.<seal>`. The hash lets the joining machine authenticate the cluster
 * before it sends anything. The seal, which only machines of the cluster can compute, authenticates the joining machine. Nothing is stored.
 *
 * The validity is the expiry time, followed by `-N` if N machines had been removed when the token was issued. Each removal therefore revokes
 * all earlier tokens, including the one that the removed machine joined with and any that it issues afterwards.
 *
 * @module
 */
import { createHmac } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { isSameSecret } from '../../wire/constant-time.ts'

/** How long a token is valid, in ms. */
export const tokenLifetimeMs = 24 * 3_600_000

const sealOf = (agentSecret: string, validity: string): Buffer =>
  createHmac('sha256', agentSecret).update(`join ${validity}`).digest()

/** @param removals how many machines have been removed from the cluster */
export const makeToken = (agentSecret: string, authority: string, nowMs: number, removals: number): string => {
  const until = Math.ceil((nowMs + tokenLifetimeMs) / 1_000).toString(36)
  const validity = removals === 0 ? until : `${until}-${removals}`
  return ['aw1', authority, validity, sealOf(agentSecret, validity).toString('base64url')].join('.')
}

/**
 * Returns the hash of the CA certificate from a token.
 * @throws AllwriteError configuration if the token is malformed
 */
export const parseTokenFingerprint = (token: string): string => {
  const [kind, authority, until, seal, ...rest] = token.trim().split('.')
  if (kind === 'aw1' && authority?.length === 43 && until && seal && rest.length === 0) return authority
  throw new AllwriteError('configuration', 'invalid join token', {
    hint: 'Copy the whole line that "allwrite token" prints.',
  })
}

/**
 * @param removals how many machines have been removed from the cluster
 * @throws AllwriteError configuration: the token is expired, revoked, or from another cluster
 */
export const checkToken = (agentSecret: string, token: string, nowMs: number, removals: number): void => {
  const [, , validity = '', seal = ''] = token.trim().split('.')
  if (!isSameSecret(Buffer.from(seal, 'base64url'), sealOf(agentSecret, validity)))
    throw new AllwriteError('configuration', 'the token was not issued by this cluster')
  const [until = '', removalsAtIssue = '0'] = validity.split('-')
  if (Number(removalsAtIssue) < removals)
    throw new AllwriteError('configuration', 'the token is revoked', {
      detail: 'Removing a machine revokes all tokens that were issued before, and all tokens issued by that machine.',
      hint: 'Create a new token with "allwrite token" on a machine of the cluster.',
    })
  if (Number.parseInt(until, 36) * 1_000 < nowMs)
    throw new AllwriteError('configuration', 'the token has expired', {
      hint: 'Create a new token with "allwrite token" on a machine of the cluster.',
    })
}
