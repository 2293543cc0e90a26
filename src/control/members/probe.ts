/**
 * The probe, by which a machine without a valid certificate asks a peer for its state. It is a request to the link's join service.
 *
 * Neither side can verify a certificate yet, so both prove that they know the shared secret. The answer's proof covers the
 * request's nonce and the whole state. The state of a member includes the hash of the cluster's CA, by which the join then
 * authenticates the cluster, as it does with a token.
 *
 * Machines without a peer list use the cluster's own secret, which a recovery keeps.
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
import { serviceNames } from './link-config.ts'
import { lineageSchema } from '../model/lineage.ts'
import { addressKey } from './address.ts'

const stateSchema = v.variant('kind', [
  v.object({
    kind: v.literal('member'),
    authority: v.string(),
    /** Absent until the machine's journal has started. */
    lineage: v.optional(lineageSchema),
    /** True implies a quorum. */
    isServing: v.boolean(),
    /** The IDs of the cluster's machines, and the numbers of the removed ones. */
    machines: listOf(v.string()),
    removed: listOf(wholeNumber),
    /** The epochs of the cluster's regions, as JSON. */
    epochs: v.string(),
  }),
  v.object({
    /**
     * - `standalone`: the machine has a cluster's data, but has never accepted other machines.
     * - `superseded`: its data is from before a recovery.
     */
    kind: v.picklist(['empty', 'standalone', 'superseded']),
    /** The latest generation that the machine knows of. */
    lineage: v.optional(lineageSchema),
    /** The machine's own entry in its peer list, and that list. */
    self: v.string(),
    peers: listOf(v.string()),
    /** Why it does not bootstrap the cluster, although that is its turn. */
    refusal: v.optional(v.string()),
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

const memberRejection = 'the two machines have different secrets, and that one is in a cluster'

/** Returns true if a member of some cluster has answered. That is not authenticated, so it may only prevent an action. */
export const rejectsSecret = (result: ProbeResult): boolean =>
  result.kind === 'unknown' && result.reason === memberRejection

export const isProbe = (request: Fields): boolean => 'probe' in request

/** @throws AllwriteError configuration if the request does not prove one of the secrets */
export const answerProbe = (request: Fields, secrets: readonly string[], state: PeerState): object => {
  const nonce = String(request['probe'])
  const secret = secrets.find((one) => isSameSecret(String(request['proof']), proofOf(one, 'probe', nonce)))
  if (secret === undefined)
    throw new AllwriteError(
      'configuration',
      state.kind === 'member' ? memberRejection : 'the two machines have different secrets',
    )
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

/** Probes each address with each of the secrets. The keys are those of `addressKey`. */
export async function probeAll(
  peers: readonly Address[],
  secrets: readonly string[],
): Promise<ReadonlyMap<string, ProbeResult>> {
  const ask = async ([key, peer]: [string, Address]): Promise<[string, ProbeResult]> => {
    const results = await Promise.all(secrets.map((secret) => probe(peer, secret)))
    return [key, results.find(({ kind }) => kind !== 'unknown') ?? results[0]!]
  }
  return new Map(await Promise.all([...new Map(peers.map((peer) => [addressKey(peer), peer]))].map(ask)))
}
