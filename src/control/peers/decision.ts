/**
 * Decides what a machine that is not in a cluster does, from the states of all peers. Pure.
 *
 * Rules
 * 1. An empty machine joins if a peer is a member of a cluster.
 * 2. A machine bootstraps the cluster only if every other peer has answered that it is empty, and has the same peer list. That machine
 *    is the standalone machine if there is one, and otherwise the first peer.
 * 3. A standalone machine never gives up its data. If another peer has data too, the operator must choose.
 * 4. Nobody joins an earlier generation than one that a peer knows of. A superseded machine joins only its own cluster,
 *    and keeps empty machines from creating a new one.
 *
 * Two machines never both bootstrap a cluster. Of two empty ones with the same list, only one is first. A machine with data answers
 * `standalone` or `member` or not at all, and each of these stops every other bootstrap.
 *
 * @module
 */
import { supersededText } from '../model/lineage.ts'
import { relationOfPeer } from '../members/survey.ts'
import type { PeerState, ProbeResult } from '../members/probe.ts'

export type OwnState = Exclude<PeerState, { kind: 'member' }>

export type Decision =
  | { readonly kind: 'bootstrap' }
  | { readonly kind: 'join'; readonly members: readonly string[]; readonly authority: string }
  | { readonly kind: 'wait'; readonly reason: string }
  | { readonly kind: 'refuse'; readonly withData: readonly string[] }

/** @param results the result for each entry of `own.peers`, including this machine's own */
export const decide = (own: OwnState, results: ReadonlyMap<string, ProbeResult>): Decision => {
  const resultOf = (peer: string): ProbeResult => withoutOutdated(own, results.get(peer), [...results.values()])
  const wait = (reason: string): Decision => ({ kind: 'wait', reason })
  const others = own.peers.filter((peer) => peer !== own.self)

  // If the address leads elsewhere, this machine would replace one that still exists.
  const echo = resultOf(own.self)
  if (echo.kind === 'unknown') return wait(`this machine cannot reach its own address ${own.self} (${echo.reason})`)
  if (echo.kind === 'member' || echo.instance !== own.instance)
    return wait(`another machine answers at this machine's address ${own.self}`)

  const withData = others.filter((peer) => ['member', 'standalone'].includes(resultOf(peer).kind))
  if (own.kind === 'standalone' && withData.length > 0) return { kind: 'refuse', withData }

  const members = others.filter((peer) => resultOf(peer).kind === 'member')
  const [authority, another] = new Set(members.map(resultOf).map((one) => ('authority' in one ? one.authority : '')))
  if (another !== undefined) return wait(`${members.join(', ')} do not have the same certificate authority`)
  if (authority !== undefined) return { kind: 'join', members, authority }

  if (own.kind === 'superseded' && own.lineage !== undefined)
    return wait(
      `${supersededText(own.lineage)}, of which no machine responds. If that generation is lost, see "allwrite recover".`,
    )
  const obstacles = others.flatMap((peer) => {
    const result = resultOf(peer)
    if (result.kind === 'unknown') return `${peer} (${result.reason})`
    if (result.kind === 'superseded' && own.kind === 'empty') return `${peer} (${outdated})`
    if (result.kind !== 'empty') return []
    if (result.self !== peer) return `${peer} (${result.self} answers at that address)`
    return result.peers.join() === own.peers.join() ? [] : `${peer} (it has a different peer list)`
  })
  if (obstacles.length > 0)
    return wait(`no peer is in a cluster, and a new one needs all peers: ${obstacles.join(', ')}`)
  const [creator = own.kind === 'standalone' ? own.self : own.peers[0]] = withData
  if (creator === own.self) return { kind: 'bootstrap' }
  const state = resultOf(creator ?? '')
  const refusal = 'refusal' in state ? state.refusal : undefined
  return wait(
    `${creator} ${refusal === undefined ? 'is about to start the cluster' : `cannot start the cluster: ${refusal}`}`,
  )
}

const outdated = 'its data is from before a recovery'

/** Applies rule 4: a member that must not be joined counts as unknown. */
function withoutOutdated(own: OwnState, result: ProbeResult | undefined, all: readonly ProbeResult[]): ProbeResult {
  if (result?.kind !== 'member') return result ?? { kind: 'unknown', reason: 'not asked' }
  const relationTo = (other: ProbeResult) =>
    other.kind === 'unknown'
      ? 'foreign'
      : relationOfPeer(result, { lineage: other.lineage, registry: { machines: [] } })
  if (all.some((other) => relationTo(other) === 'earlier')) return { kind: 'unknown', reason: outdated }
  return own.kind === 'superseded' && relationTo(own) === 'foreign'
    ? { kind: 'unknown', reason: 'another cluster' }
    : result
}
