/**
 * The declarative start (ADR 92). A machine that is not in a cluster probes its peers, and answers their probes, until it can
 * bootstrap the cluster or join it (decision.ts). A machine that is in a cluster starts without them.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { Address } from '../../link/guest.ts'
import { defaults, machinePorts, type PeerOptions, type UpOptions } from '../config/options.ts'
import { makeClusterDir, readClusterFile, setMachineAside } from '../data-dir/cluster-dir.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { clearInterruptedRestore } from '../data-dir/new-cluster.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { planFirstStart } from './first-start.ts'
import { readLaterGeneration, readLineage } from '../data-dir/lineage-file.ts'
import { differentClustersError } from '../members/survey.ts'
import { addressKey } from '../members/address.ts'
import { joinCluster } from '../members/admission.ts'
import { recordedRemoval } from '../members/revocation.ts'
import { makeToken } from '../members/token.ts'
import { stopUnattended } from '../processes/unattended.ts'
import { decide, type OwnState } from './decision.ts'
import { findSelf, readDeclaration, type Declaration } from './declaration.ts'
import { answerProbe, probeAll } from '../members/probe.ts'
import { serveWhileWaiting } from './waiting.ts'

/** The pause between two rounds of probes, in ms. */
const roundEveryMs = 1_000

interface Rendezvous {
  readonly options: UpOptions & { readonly basePort: number }
  readonly self: Address
  readonly read: () => Declaration
  readonly onProgress: ProgressCallback
  readonly signal: AbortSignal
}

/**
 * Resolves when the supervisor may start: this machine is in a cluster, or is to bootstrap it.
 * @returns the options for that start
 * @throws AllwriteError configuration | cancelled
 */
export async function prepareStart(
  requested: UpOptions,
  onProgress: ProgressCallback,
  signal: AbortSignal,
): Promise<UpOptions> {
  if (requested.peers !== undefined) return joinOrBootstrap(requested, requested.peers, onProgress, signal)
  const dir = makeClusterDir(requested.dir)
  if (readClusterFile(dir) !== undefined) return requested
  await using _ = await lockCluster(dir)
  await clearInterruptedRestore(dir)
  const restore = await planFirstStart({ options: { ...requested, dir }, onProgress, signal })
  await restore?.()
  return requested
}

const joinOrBootstrap = async (
  requested: UpOptions,
  peerOptions: PeerOptions,
  onProgress: ProgressCallback,
  signal: AbortSignal,
): Promise<UpOptions> => {
  const dir = makeClusterDir(requested.dir)
  const stored = readClusterFile(dir)
  const basePort = requested.basePort ?? stored?.basePort ?? defaults.basePort
  const { port } = machinePorts(basePort)
  const read = (): Declaration => readDeclaration(peerOptions, port)
  const { peers } = read()
  const self = await findSelf(peers, requested.address, port)
  const isSuperseded = readLaterGeneration(dir) !== undefined
  const isRemoved = recordedRemoval(dir) !== undefined
  if (stored?.machine !== undefined && !isRemoved && !isSuperseded)
    return { ...requested, address: self?.host ?? requested.address }
  if (self === undefined) {
    const advice =
      stored === undefined || isRemoved || isSuperseded
        ? 'Add this machine to the list.'
        : 'This directory holds a cluster of its own. If that is a restored copy or a clone, start it without --peers and --secret-file, or with a list of its own machines.'
    throw new AllwriteError('configuration', 'could not find this machine in the peer list', {
      detail: `The peers are ${peers.map(addressKey).join(', ')}, and this machine's port is ${port}.`,
      hint: `${advice} If its name does not resolve to one of its interfaces, pass the name with --address.`,
    })
  }
  if (isSuperseded) await stopUnattended(dir, onProgress)
  await using _ = await lockCluster(dir)
  await clearInterruptedRestore(dir)
  if (isRemoved) onProgress(`this machine was removed from the cluster; moved its data to "${setMachineAside(dir)}"`)
  const options = { ...requested, dir, basePort, address: self.host }
  const hasJoined = await probeUntilDecided({ options, self, read, onProgress, signal })
  return { ...options, nodes: hasJoined || stored !== undefined ? options.nodes : (options.nodes ?? 1) }
}

/** @returns true if the machine has joined, and false if it must bootstrap the cluster */
const probeUntilDecided = async (rendezvous: Rendezvous): Promise<boolean> => {
  const { options, self, read, onProgress, signal } = rendezvous
  const instance = randomUUID()
  let refusal: string | undefined
  const stateOf = ({ peers }: Declaration): OwnState => ({
    ...contentsOf(options.dir),
    instance,
    refusal,
    self: addressKey(self),
    peers: peers.map(addressKey),
  })
  let waitingFor = 'the peers have not been asked yet'
  await using _ = await serveWhileWaiting(
    options,
    self,
    () => waitingFor,
    async (request) => {
      const declaration = read()
      return answerProbe(request, [declaration.secret], stateOf(declaration))
    },
  )
  for (let round = 0; !signal.aborted; round++) {
    const declaration = read()
    const own = stateOf(declaration)
    let decision = decide(own, await probeAll(declaration.peers, [declaration.secret]))
    if (decision.kind === 'refuse') throw differentClustersError(decision.withData)
    if (decision.kind === 'bootstrap') {
      if (own.kind === 'standalone') return false
      const plan = await planFirstStart(rendezvous).catch(reasonOf)
      refusal = typeof plan === 'string' ? plan : undefined
      if (plan === undefined) return false
      if (typeof plan !== 'string') {
        waitingFor = 'it is restoring a backup'
        await plan()
        // A peer with data may have returned in the meantime.
        continue
      }
      decision = { kind: 'wait', reason: plan }
    }
    // A member may be cut off from the quorum, so each round tries another one.
    const reason =
      decision.kind === 'join'
        ? await tryJoin(rendezvous, decision.members[round % decision.members.length], decision.authority)
        : decision.reason
    if (reason === undefined) return true
    if (reason !== waitingFor && !signal.aborted) onProgress(`waiting: ${reason}`)
    waitingFor = reason
    await delay(roundEveryMs, undefined, { signal }).catch(() => undefined)
  }
  throw new AllwriteError('cancelled', 'the start was cancelled')
}

const contentsOf = (dir: string): Pick<OwnState, 'kind' | 'lineage'> => {
  const later = readLaterGeneration(dir)
  if (later !== undefined) return { kind: 'superseded', lineage: later }
  return readClusterFile(dir) === undefined ? { kind: 'empty' } : { kind: 'standalone', lineage: readLineage(dir) }
}

const reasonOf = (thrown: unknown): string => {
  const { message, detail, hint } = AllwriteError.from(thrown)
  return [`${message}.`, detail, hint].filter(Boolean).join(' ')
}

/** @returns the reason if the join has failed */
const tryJoin = async (
  { options, self, read, onProgress, signal }: Rendezvous,
  member: string | undefined,
  authority: string,
): Promise<string | undefined> => {
  const { peers, secret } = read()
  const address = peers.find((peer) => addressKey(peer) === member)
  if (address === undefined) return 'the peer list has changed'
  const token = makeToken(secret, authority, Date.now(), 0)
  try {
    const request = { ...options, address, token, host: self.host, nodes: options.nodes ?? 1, isDeclared: true, signal }
    await joinCluster(request, onProgress)
    return undefined
  } catch (thrown) {
    return `could not join the cluster: ${AllwriteError.from(thrown).message}`
  }
}
