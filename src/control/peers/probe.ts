/**
 * The probe, by which a machine without a valid certificate asks a peer for its state. It is a request to the link's join service.
 *
 * Neither side can verify a certificate yet, so both prove that they know the shared secret. The answer's proof covers the
 * request's nonce and the whole state. The state of a member includes the hash of the cluster's CA, by which the join then
 * authenticates the cluster, as it does with a token.
 *
 * @module
 */
import { createHmac, randomUUID } from 'node:crypto'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { listOf, tryParseAs, wholeNumber } from '../../core/json-schema.ts'
import { requestUnauthenticated, type Address } from '../../link/guest.ts'
import { isSameSecret } from '../../wire/constant-time.ts'
import type { Fields } from '../json.ts'
import { serviceNames } from '../machines/link-config.ts'
import type { Registry } from '../machines/registry.ts'

const stateSchema = v.variant('kind', [
  v.object({
    kind: v.literal('member'),
    authority: v.string(),
    /** The IDs of the cluster's machines, and the numbers of the removed ones. */
    machines: listOf(v.string()),
    removed: listOf(wholeNumber),
    /** The epochs of the cluster's regions, as JSON. */
    epochs: v.string(),
  }),
  v.object({
    /** `standalone`: the machine has a cluster's data, but has never accepted other machines. */
    kind: v.picklist(['empty', 'standalone']),
    /** The machine's own entry in its peer list, and that list. */
    self: v.string(),
    peers: listOf(v.string()),
    /** Identifies the process. */
    instance: v.string(),
  }),
])

export type PeerState = v.InferOutput<typeof stateSchema>
export type ProbeResult = PeerState | { readonly kind: 'unknown'; readonly reason: string }

const answerSchema = v.pipe(
  v.string(),
  v.parseJson(),
  v.union([v.object({ state: v.string(), proof: v.string() }), v.object({ error: v.object({ message: v.string() }) })]),
)

const answerMsMax = 3_000

const proofOf = (secret: string, ...parts: readonly string[]): string =>
  createHmac('sha256', secret).update(JSON.stringify(parts)).digest('base64url')

/** Another cluster may use the same secret and addresses, but has none of the same machine IDs. */
export const isSameCluster = (peer: PeerState & { kind: 'member' }, { machines }: Registry): boolean =>
  machines.some(({ id }) => peer.machines.includes(id))

export const isProbe = (request: Fields): boolean => 'probe' in request

/** @throws AllwriteError configuration if the request does not prove the secret */
export const answerProbe = (request: Fields, secret: string, state: PeerState): object => {
  const nonce = String(request['probe'])
  if (!isSameSecret(String(request['proof']), proofOf(secret, 'probe', nonce)))
    throw new AllwriteError('configuration', 'the two machines have different secrets')
  const text = JSON.stringify(state)
  return { state: text, proof: proofOf(secret, 'state', nonce, text) }
}

/** Returns the state of a peer, or the reason why it is unknown. */
export const probe = async (peer: Address, secret: string): Promise<ProbeResult> => {
  const nonce = randomUUID()
  const request = JSON.stringify({ probe: nonce, proof: proofOf(secret, 'probe', nonce) })
  let text: string
  try {
    text = await requestUnauthenticated(peer, serviceNames.join, request, answerMsMax)
  } catch (thrown) {
    return { kind: 'unknown', reason: AllwriteError.from(thrown).message }
  }
  const answer = tryParseAs(answerSchema, text)
  if (answer === undefined) return { kind: 'unknown', reason: 'no valid answer' }
  // The text is not authenticated, and is going to be printed.
  if ('error' in answer)
    return { kind: 'unknown', reason: answer.error.message.replaceAll(/[^ -~]/g, '').slice(0, 200) }
  const isProven = isSameSecret(answer.proof, proofOf(secret, 'state', nonce, answer.state))
  const state = isProven ? tryParseAs(v.pipe(v.string(), v.parseJson(), stateSchema), answer.state) : undefined
  return state ?? { kind: 'unknown', reason: 'its answer does not prove the secret' }
}
