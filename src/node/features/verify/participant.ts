/**
 * Serves the requests of a coordinator (messages.ts). A node has at most one open round, and serves only the newest run.
 *
 * A node takes part only after it has caught up with its own fence. Before that, its data need not be a prefix of the
 * journal, because its own later commits may have survived a restart.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { unreachable } from '../../../core/errors.ts'
import { nodeName } from '../../../core/ids.ts'
import { callLater, type DatabaseHost, type NodeServices } from '../../feature-api.ts'
import { watchCommitOrder } from './commit-order.ts'
import { openLocalRound, type LocalRound } from './local-round.ts'
import { format, leaseMs, longPollMs, type NodeState, type Refusal, type Request, type Requests } from './messages.ts'
import { failureOf } from './scan/snapshot.ts'
import { createThrottle, type Throttle } from './scan/throttle.ts'

/** A quarantined node assumes that the run has ended if it has received no request for this long, in ms. */
const abandonedMs = 2 * 60_000
/** The delay between the end of a run and a rebuild, in ms. The caller may have to fetch the report from this node. */
const rebuildDelayMs = 1_000

export interface Participant {
  handle(request: Request): Promise<object>
  addDatabase(host: DatabaseHost): void
  onRunEnded(): void
  /** Rebuilds the node if it is quarantined and no run is going to repair it. */
  rebuildIfAbandoned(): void
}

interface OpenRound {
  readonly id: string
  readonly host: DatabaseHost
  readonly round: Promise<LocalRound>
  readonly closing: AbortController
  stopLease(): void
}

export const createParticipant = (node: NodeServices, state: () => Omit<NodeState, 'quarantinedFor'>): Participant => {
  const { quarantine, log, now } = node
  const order = watchCommitOrder(node.order)
  const databases = new Map<string, DatabaseHost>()
  let run: { readonly number: number; readonly throttle: Throttle } | undefined
  let open: OpenRound | undefined
  let quarantinedFor: readonly string[] = []
  let rebuildAtMs = Infinity

  const close = (): void => {
    open?.stopLease()
    open?.closing.abort()
    open = undefined
  }

  /** Renews the lease of a round, and returns the round if it is still open. */
  const renew = (id: string): OpenRound | undefined => {
    if (open?.id !== id) return undefined
    open.stopLease()
    open.stopLease = callLater(leaseMs, close)
    return open
  }

  const openRound = async (request: Requests['open']['request']): Promise<object> => {
    const { round: id } = request
    if (open?.id !== id) {
      close()
      const host = databases.get(request.database)
      if (host === undefined) return { failure: 'the database is not open' }
      if (run?.number !== request.run) run = { number: request.run, throttle: createThrottle(node.nodesHere) }
      const closing = new AbortController()
      const round = openLocalRound({
        id,
        host,
        order,
        pace: request.pace,
        throttle: run.throttle,
        signal: closing.signal,
      })
      open = { id, host, round, closing, stopLease: () => undefined }
    }
    // A request that times out would make this node's peer reject other features' requests too.
    const opened = renew(id)?.round.then(() => ({}), failureOf)
    return (await Promise.race([opened, delay(longPollMs, undefined, { ref: false })])) ?? { isPending: true }
  }

  const setQuarantine = async (labels: readonly string[]): Promise<object> => {
    const added = labels.filter((label) => !quarantinedFor.includes(label))
    const wasQuarantined = quarantinedFor.length > 0
    quarantinedFor = labels
    const name = nodeName(node.node)
    for (const label of added)
      log.error({}, `node ${name} is inconsistent: verification found a difference in ${label}`)
    if (labels.length > 0) await quarantine.begin(`verification found a difference in ${labels.join(', ')}`)
    else if (wasQuarantined) {
      await quarantine.end()
      log.info({}, `node ${name} has left the quarantine`)
    }
    return {}
  }

  const refusalOf = (request: Request): Refusal | undefined => {
    if (request.format !== format) return { refusal: 'it runs a release that verifies differently' }
    if (!quarantine.isRunning()) return { refusal: 'it is not serving' }
    return 'run' in request && request.run < (run?.number ?? 0) ? { refusal: 'it serves a newer run' } : undefined
  }

  return {
    async handle(request) {
      const refusal = refusalOf(request)
      if (refusal !== undefined) return refusal
      if (request.type !== 'state') rebuildAtMs = now() + abandonedMs
      switch (request.type) {
        case 'state':
          return { ...state(), quarantinedFor } satisfies NodeState
        case 'open':
          return openRound(request)
        case 'work': {
          const round = await renew(request.round)?.round
          return round?.work(request.number, request.task) ?? { result: { failure: 'the round was closed' } }
        }
        case 'renew':
          renew(request.round)
          return {}
        case 'close':
          if (open?.id === request.round) close()
          return {}
        case 'quarantine':
          return setQuarantine(request.labels)
        default:
          return unreachable(request)
      }
    },
    addDatabase(host) {
      databases.set(host.name, host)
      host.onClose(() => {
        databases.delete(host.name)
        if (open?.host === host) close()
      })
    },
    onRunEnded() {
      rebuildAtMs = now() + rebuildDelayMs
    },
    rebuildIfAbandoned() {
      // A rebuild would copy one side of an unresolved difference, and so create a majority for that side.
      if (now() >= rebuildAtMs && (state().summary?.unresolved.length ?? 0) === 0) quarantine.rebuild()
    },
  }
}
