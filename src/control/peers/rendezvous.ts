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
import { serveLink, type LinkOptions } from '../../link/server.ts'
import { runtimeDir } from '../../postgres/index.ts'
import { issueCertificate, makeAuthority } from '../../trust/certificates.ts'
import { defaults, endpointPorts, machinePorts, type PeerOptions, type UpOptions } from '../config/options.ts'
import { makeClusterDir, readClusterFile, setMachineAside } from '../data-dir/cluster-dir.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { serveWaiting } from '../http/waiting.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { serveLines, type LineHandler } from '../ipc/line-server.ts'
import { addressKey, listenAddressFor } from '../machines/address.ts'
import { joinCluster } from '../machines/admission.ts'
import { serviceNames } from '../machines/link-config.ts'
import { recordedRemoval } from '../machines/revocation.ts'
import { makeToken } from '../machines/token.ts'
import { decide, type OwnState } from './decision.ts'
import { findSelf, readDeclaration, type Declaration } from './declaration.ts'
import { differentClustersError } from './other-cluster.ts'
import { answerProbe, probe } from './probe.ts'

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
export const joinOrBootstrap = async (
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
  const isRemoved = recordedRemoval(dir) !== undefined
  if (stored?.machine !== undefined && !isRemoved) return { ...requested, address: self?.host ?? requested.address }
  if (self === undefined) {
    throw new AllwriteError('configuration', 'could not find this machine in the peer list', {
      detail: `The peers are ${peers.map(addressKey).join(', ')}, and this machine's port is ${port}.`,
      hint: 'Add this machine to the list. If its name does not resolve to one of its interfaces, pass the name with --address.',
    })
  }
  await using _ = await lockCluster(dir)
  if (isRemoved) onProgress(`this machine was removed from the cluster; moved its data to "${setMachineAside(dir)}"`)
  const options = { ...requested, dir, basePort, address: self.host }
  const hasJoined = await probeUntilDecided({ options, self, read, onProgress, signal })
  return { ...options, nodes: hasJoined || stored !== undefined ? options.nodes : (options.nodes ?? 1) }
}

/** @returns true if the machine has joined, and false if it must bootstrap the cluster */
const probeUntilDecided = async (rendezvous: Rendezvous): Promise<boolean> => {
  const { options, self, read, onProgress, signal } = rendezvous
  const kind = readClusterFile(options.dir) === undefined ? 'empty' : 'standalone'
  const instance = randomUUID()
  const stateOf = ({ peers }: Declaration): OwnState => ({
    kind,
    instance,
    self: addressKey(self),
    peers: peers.map(addressKey),
  })
  let waitingFor = 'the peers have not been asked yet'
  await using _ = await serveWhileWaiting(
    rendezvous,
    () => waitingFor,
    async (request) => {
      const declaration = read()
      return answerProbe(request, declaration.secret, stateOf(declaration))
    },
  )
  for (let round = 0; !signal.aborted; round++) {
    const declaration = read()
    const { peers, secret } = declaration
    const results = await Promise.all(peers.map(async (peer) => [addressKey(peer), await probe(peer, secret)] as const))
    const decision = decide(stateOf(declaration), new Map(results))
    if (decision.kind === 'bootstrap') return false
    if (decision.kind === 'refuse') throw differentClustersError(decision.withData)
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

/** Serves the health checks, and offers the join service on the link's port, with a certificate that nobody verifies. */
const serveWhileWaiting = async (
  { options, self }: Rendezvous,
  reason: () => string,
  answer: LineHandler,
): Promise<AsyncDisposable> => {
  const authority = await makeAuthority('allwrite')
  const certificate = await issueCertificate(authority, { name: 'peer', hosts: [self.host] })
  const socket = socketsIn(runtimeDir(options.dir)).join
  const link: LinkOptions = {
    host: listenAddressFor(options.listen, self.host),
    port: self.port,
    credentials: { ca: authority.cert, ...certificate },
    offers: () => new Map([[serviceNames.join, { socket }]]),
    guests: new Set([serviceNames.join]),
    revoked: [],
  }
  const servers: AsyncDisposable[] = []
  const close = async (): Promise<void> => {
    for (const server of servers.toReversed()) await server[Symbol.asyncDispose]()
  }
  try {
    servers.push(await serveWaiting(options.listen, endpointPorts(options.basePort).http, reason))
    servers.push(await serveLines(socket, answer))
    servers.push(await serveLink(link))
    return { [Symbol.asyncDispose]: close }
  } catch (thrown) {
    await close()
    throw thrown
  }
}
