/**
 * What the registry and the status record about remote proxies (ADR 102).
 *
 * @module
 */
import * as v from 'valibot'
import { wholeNumber } from '../../core/json-schema.ts'

/** `allwrite status` prints these texts. */
const label = v.pipe(v.string(), v.regex(/^[ -~]{0,255}$/))

export const heartbeatSchema = v.object({
  host: label,
  zone: v.optional(label),
  release: label,
  /** `waiting`, `ready` or `draining`. */
  state: label,
  clients: wholeNumber,
})

export type Heartbeat = v.InferOutput<typeof heartbeatSchema>

/** What the link has established about a proxy. It precedes the proxy's own messages. */
export const identitySchema = v.object({ instance: v.string(), token: v.string(), address: v.string() })

/** A connected proxy, as `allwrite status` reports it. `token` is the token's name. */
export type RemoteProxyStatus = Heartbeat & v.InferOutput<typeof identitySchema>

/** The document that all machines share. */
export interface StoredProxyTokens {
  readonly verifiers: readonly Verifier[]
  /** The stored key of the peer secret's token, if that is revoked. */
  readonly revokedPeerKey?: string
}

/** The keys are in hexadecimal. */
export interface Verifier {
  readonly name: string
  readonly storedKey: string
  readonly serverKey: string
}
