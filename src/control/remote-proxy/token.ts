/**
 * Proxy tokens: `awp1.<name>.<secret>`. A token is independent of the cluster's keys, so it stays valid across a rotation and a
 * recovery. As with a SCRAM password, the machines store only a verifier.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { hmac, sha256 } from '../../wire/pgwire/scram.ts'
import type { Verifier } from '../model/remote-proxies.ts'

export interface ProxyToken {
  readonly name: string
  readonly secret: string
}

/** The name of the token that is derived from the peer secret. */
export const peerTokenName = 'peers'

export const tokenNamePattern = /^[a-z\d][a-z\d-]{0,62}$/

export const generateToken = (name: string): ProxyToken => ({ name, secret: randomBytes(32).toString('hex') })

/** The manual documents this formula, so that a deployment tool can keep the peer secret from the proxies' hosts. */
export const tokenOfPeerSecret = (peerSecret: string): ProxyToken => ({
  name: peerTokenName,
  secret: sha256(Buffer.from(`allwrite proxy ${peerSecret}`)).toString('hex'),
})

export const formatToken = ({ name, secret }: ProxyToken): string => `awp1.${name}.${secret}`

/** @throws AllwriteError configuration */
export function parseToken(text: string): ProxyToken {
  const [, name = '', secret] = /^awp1\.([^.]+)\.([\da-f]{64})$/.exec(text.trim()) ?? []
  if (secret !== undefined && tokenNamePattern.test(name)) return { name, secret }
  throw new AllwriteError('configuration', 'invalid proxy token', {
    ...(text.startsWith('aw1.') && { detail: 'This is a join token, which admits a machine and expires after a day.' }),
    hint: 'Create a proxy token with "allwrite token --proxy NAME" on a machine of the cluster.',
  })
}

export const clientKeyOf = ({ secret }: ProxyToken): Buffer => hmac(Buffer.from(secret), 'client key')

export const verifierOf = (token: ProxyToken): Verifier => ({
  name: token.name,
  storedKey: sha256(clientKeyOf(token)).toString('hex'),
  serverKey: hmac(Buffer.from(token.secret), 'server key').toString('hex'),
})
