/**
 * Messages between the supervisor and its processes (channel.ts).
 *
 * @module
 */
import type { DatabaseCounters } from '../../console/server/cluster.ts'
import type { EventQueueCounts } from '../../core/event-queue.ts'
import { parseVerificationSummary, type VerificationSummary } from '../../core/verification.ts'
import type { RegionJournalStatus } from '../../journal/regions/service.ts'
import { parseWriteNodes, type WriteNodes } from '../../core/write-nodes.ts'
import type { Pin, PoolStatus, ProxyStatus } from '../../proxy/index.ts'
import { fieldsOf, type Fields } from '../json.ts'

const agentStates = ['starting', 'catching_up', 'serving', 'inconsistent', 'stopping'] as const

/** The state of a node, as reported by its agent. */
export type AgentState = (typeof agentStates)[number]

export interface AgentStatus {
  readonly type: 'status'
  readonly state: AgentState
  /** The position up to which the node has applied the journal without gaps. */
  readonly position: number
  /** The journal's last position that the agent knows of. */
  readonly journalPosition: number
  /** The number of journal bytes that the node has not applied yet. */
  readonly lagBytes: number
  readonly postgresPid: number | null
  /** The number of client sessions. */
  readonly sessions: number
  /** How many of the sessions are pool connections. */
  readonly pooled: number
  /** How many of the sessions are bound to an epoch of the single-writer endpoint. */
  readonly pinnedSessions: number
  /** Whether the node is draining. */
  readonly draining: boolean
  /** How long the node's PostgreSQL server has not responded to the agent, in ms. */
  readonly serverSilentMs: number
  readonly note?: string
  /** The earliest backtrack point: its position, and its Unix time in ms. */
  readonly earliest?: Earliest
  /** The result of the latest verification that the node knows of. */
  readonly verification?: VerificationSummary
  /** The writer of the single-writer endpoints as of `position`. Epoch 0 means that there is none. */
  readonly pinned: Pin
  /** The write nodes as of `position`. Absent if the agent is starting or belongs to an earlier release. */
  readonly writeNodes?: WriteNodes
  readonly counts: readonly DatabaseCounts[]
  /** The time since the agent started. Absent if the agent belongs to an earlier release. */
  readonly uptimeMs?: number
}

export interface Earliest {
  readonly position: number
  readonly ms: number
}

/** Counters for one database since the agent started. */
export interface DatabaseCounts extends DatabaseCounters {
  /** The number of autocommit statements that were forwarded to their affinity node. */
  readonly visits: number
  /** Present if the cluster has an aws.json. */
  readonly events?: EventQueueCounts
}

/** Child → supervisor. The journal and the proxy send `ready` only, without `postgresPid`. */
export type ChildMessage =
  /** Sent on each new connection, after the latest earlier messages have been replayed. */
  | { readonly type: 'here' }
  /** Start-up progress. If `joining` is true, the start-up time depends on the size of the data or the journal. */
  | {
      readonly type: 'progress'
      readonly text: string
      readonly joining: boolean
      /** Set if the start cannot continue, because the data has diverged. It applies until the next progress message. */
      readonly inconsistent?: { readonly rebuildAt: string | undefined }
    }
  | { readonly type: 'ready'; readonly postgresPid: number | null }
  /** Sent every {@link statusEveryMs} and on every change. */
  | AgentStatus
  /** Sent by the proxy every second. */
  | { readonly type: 'proxy'; readonly status: ProxyStatus }
  /**
   * Sent by the journal: the current problem with its etcd, if any. If `isAway` is true, commits are waiting for etcd.
   */
  | { readonly type: 'trouble'; readonly text: string | null; readonly isAway: boolean }
  /** Sent by the journal every 100 ms if the cluster has regions. */
  | { readonly type: 'region'; readonly status: RegionJournalStatus }
  /**
   * An error that the user must see, after which the process exits. If `mayPass` is true, the process needs other
   * machines, which may still come up.
   */
  | { readonly type: 'fatal'; readonly message: string; readonly mayPass: boolean }

/** Supervisor → agent. */
export interface StopMessage {
  readonly type: 'stop'
  /**
   * How long open transactions may take to finish, in ms. 0 rolls them back at once. A second message may shorten it.
   */
  readonly drainMs: number
}

/** Supervisor → agent: start or stop draining. */
export interface DrainMessage {
  readonly type: 'drain'
  readonly wanted: boolean
}

/** Supervisor → journal: the etcd membership has changed. */
export interface EtcdMessage {
  readonly type: 'etcd'
  readonly address: string
}

/** Supervisor → journal: the configuration has changed. The journal closes and reopens with it, in the same process. */
export interface ReopenMessage {
  readonly type: 'reopen'
}

/** Supervisor → journal: the region settings have changed. The journal reopens only if its kind has changed. */
export interface ReconfigureMessage {
  readonly type: 'reconfigure'
}

/** Supervisor → agent: this machine has been without quorum for some time. Repeated for as long as that lasts. */
export interface CutOffMessage {
  readonly type: 'cut_off'
}

/**
 * Supervisor → child: the supervisor is shutting down. If it exits before it has stopped the child, the child exits
 * too.
 */
export interface LeaveMessage {
  readonly type: 'leave'
}

/** Supervisor → proxy: the run-time endpoints or settings in the configuration file have changed. */
export interface ConfigureMessage {
  readonly type: 'configure'
}

/** Supervisor → child. */
export type ParentMessage =
  | StopMessage
  | DrainMessage
  | EtcdMessage
  | ReopenMessage
  | ReconfigureMessage
  | CutOffMessage
  | LeaveMessage
  | ConfigureMessage

export const statusEveryMs = 250

/**
 * If an agent sends nothing or its server does not respond for this long, the node gets no new connections as long as
 * another node is serving. In ms, equal to five status reports.
 */
export const silentMsMax = 1_250

/** After this long, the node's connections are also closed, because load alone does not cause such a pause. In ms. */
export const hungMsMax = 5_000

/** Validates a child's message. Returns undefined if it is invalid. */
export function parseChildMessage(value: unknown): ChildMessage | undefined {
  const fields = fieldsOf(value)
  switch (fields['type']) {
    case 'here':
      return { type: 'here' }
    case 'progress': {
      const progress = { type: 'progress', text: String(fields['text']), joining: fields['joining'] === true } as const
      if (fields['inconsistent'] === undefined) return progress
      const { rebuildAt } = fieldsOf(fields['inconsistent'])
      return { ...progress, inconsistent: { rebuildAt: typeof rebuildAt === 'string' ? rebuildAt : undefined } }
    }
    case 'ready':
      return { type: 'ready', postgresPid: wholeNumber(fields['postgresPid']) ?? null }
    case 'trouble': {
      const { text, isAway } = fields
      return { type: 'trouble', text: typeof text === 'string' ? text : null, isAway: isAway === true }
    }
    case 'fatal':
      return { type: 'fatal', message: String(fields['message']), mayPass: fields['mayPass'] === true }
    case 'status': {
      const state = agentStates.find((name) => name === fields['state'])
      const position = wholeNumber(fields['position'])
      if (state === undefined || position === undefined) return undefined
      const writeNodes = parseWriteNodes(fields['writeNodes'])
      const verification = parseVerificationSummary(fields['verification'])
      return {
        type: 'status',
        state,
        position,
        journalPosition: wholeNumber(fields['journalPosition']) ?? position,
        lagBytes: wholeNumber(fields['lagBytes']) ?? 0,
        postgresPid: wholeNumber(fields['postgresPid']) ?? null,
        sessions: wholeNumber(fields['sessions']) ?? 0,
        pooled: wholeNumber(fields['pooled']) ?? 0,
        pinnedSessions: wholeNumber(fields['pinnedSessions']) ?? 0,
        draining: fields['draining'] === true,
        serverSilentMs: wholeNumber(fields['serverSilentMs']) ?? 0,
        ...parseEarliest(fieldsOf(fields['earliest'])),
        ...(verification && { verification }),
        ...(writeNodes && { writeNodes }),
        ...(typeof fields['note'] === 'string' ? { note: fields['note'] } : {}),
        pinned: parsePin(fields['pinned']),
        counts: list(fields['counts']).map(parseCounts),
        ...(typeof fields['uptimeMs'] === 'number' ? { uptimeMs: fields['uptimeMs'] } : {}),
      }
    }
    case 'region':
      return { type: 'region', status: parseRegionStatus(fieldsOf(fields['status'])) }
    case 'proxy':
      return { type: 'proxy', status: parseProxyStatus(fieldsOf(fields['status'])) }
    default:
      return undefined
  }
}

/** Validates a supervisor's message. Returns undefined if it is invalid. */
export function parseParentMessage(value: unknown): ParentMessage | undefined {
  const { type, drainMs, wanted, address } = fieldsOf(value)
  switch (type) {
    case 'stop':
      return { type, drainMs: wholeNumber(drainMs) ?? 0 }
    case 'drain':
      return { type, wanted: wanted === true }
    case 'etcd':
      return { type, address: String(address) }
    case 'reopen':
    case 'configure':
    case 'reconfigure':
    case 'cut_off':
    case 'leave':
      return { type }
    default:
      return undefined
  }
}

function parseRegionStatus(fields: Fields): RegionJournalStatus {
  return {
    stamp: String(fields['stamp']),
    position: wholeNumber(fields['position']) ?? 0,
    contactAgeMs: wholeNumber(fields['contactAgeMs']) ?? null,
    confirmedAgeMs: wholeNumber(fields['confirmedAgeMs']) ?? 0,
    isSealed: fields['isSealed'] === true,
    isReplicated: fields['isReplicated'] === true,
    isRpoBlocked: fields['isRpoBlocked'] === true,
    receivedBytes: wholeNumber(fields['receivedBytes']) ?? 0,
    ...(typeof fields['divergence'] === 'string' && { divergence: fields['divergence'] }),
  }
}

function parseProxyStatus({ endpoints, pinnedMoves, pin }: Fields): ProxyStatus {
  return {
    endpoints: list(endpoints).map((endpoint) => {
      const { name, kind, port, clients, waiting, connections, pool } = fieldsOf(endpoint)
      return {
        name: String(name),
        kind: kind === 'reader' || kind === 'pinned' || kind === 'any' ? kind : 'cluster',
        port: wholeNumber(port) ?? 0,
        clients: wholeNumber(clients) ?? 0,
        waiting: wholeNumber(waiting) ?? 0,
        connections: list(connections).map((pair) => {
          const [node, count] = list(pair)
          return [wholeNumber(node) ?? 0, wholeNumber(count) ?? 0] as const
        }),
        ...(pool === undefined ? {} : { pool: parsePoolStatus(fieldsOf(pool)) }),
      }
    }),
    pinnedMoves: wholeNumber(pinnedMoves) ?? 0,
    pin: parsePin(pin),
  }
}

function parsePoolStatus({ failovers, pins, balancing }: Fields): PoolStatus {
  const { atHome, saved, homes } = fieldsOf(balancing)
  const { lost, replayed, differed, committed, masked, unknown } = fieldsOf(failovers)
  return {
    failovers: {
      lost: wholeNumber(lost) ?? 0,
      replayed: wholeNumber(replayed) ?? 0,
      differed: wholeNumber(differed) ?? 0,
      committed: wholeNumber(committed) ?? 0,
      masked: wholeNumber(masked) ?? 0,
      unknown: wholeNumber(unknown) ?? 0,
    },
    pins: list(pins).map((pair) => {
      const [reason, sessions] = list(pair)
      return [String(reason), wholeNumber(sessions) ?? 0] as const
    }),
    balancing: {
      atHome: wholeNumber(atHome) ?? 0,
      // Negative if the routing cost more than it saved.
      saved: typeof saved === 'number' && Number.isSafeInteger(saved) ? saved : 0,
      homes: list(homes).map((home) => {
        const { database, table, node } = fieldsOf(home)
        return { database: String(database), table: String(table), node: wholeNumber(node) ?? 0 }
      }),
    },
  }
}

const list = (value: unknown): readonly unknown[] => (Array.isArray(value) ? value : [])

function parsePin(value: unknown): Pin {
  const fields = fieldsOf(value)
  return { epoch: wholeNumber(fields['epoch']) ?? 0, node: wholeNumber(fields['node']) ?? 0 }
}

function parseEarliest({ position, ms }: Fields): { readonly earliest?: Earliest } {
  const [at, time] = [wholeNumber(position), wholeNumber(ms)]
  return at === undefined || time === undefined ? {} : { earliest: { position: at, ms: time } }
}

function parseCounts(value: unknown): DatabaseCounts {
  const { database, committed, visits, conflicts, events, ...details } = fieldsOf(value)
  return {
    database: String(database),
    committed: wholeNumber(committed) ?? 0,
    visits: wholeNumber(visits) ?? 0,
    conflicts: list(conflicts).map((conflict) => {
      const { table, reason, count } = fieldsOf(conflict)
      return { table: String(table), reason: String(reason), count: wholeNumber(count) ?? 0 }
    }),
    ...(events === undefined ? {} : { events: parseEventQueue(fieldsOf(events)) }),
    ...(details['latency'] === undefined ? {} : parseCountDetails(details)),
  }
}

const parseEventQueue = ({ waiting, held, oldestSeconds }: Fields): EventQueueCounts => ({
  waiting: wholeNumber(waiting) ?? 0,
  held: wholeNumber(held) ?? 0,
  oldestSeconds: wholeNumber(oldestSeconds) ?? 0,
})

function parseCountDetails({ latency, winners, retried, recent, affinities }: Fields): Partial<DatabaseCounts> {
  const { buckets, sumMs } = fieldsOf(latency)
  const countOf = (value: unknown): number => wholeNumber(value) ?? 0
  const rowsOf = (value: unknown): readonly Fields[] => list(value).map(fieldsOf)
  return {
    latency: { buckets: list(buckets).map(countOf), sumMs: typeof sumMs === 'number' ? sumMs : 0 },
    winners: rowsOf(winners).map(({ node, count }) => ({ node: countOf(node), count: countOf(count) })),
    retried: countOf(retried),
    recent: rowsOf(recent).map(({ number, table, reason, winner, key }) => ({
      number: countOf(number),
      table: String(table),
      reason: String(reason),
      winner: countOf(winner),
      key: typeof key === 'string' ? key : null,
    })),
    affinities: rowsOf(affinities).map(({ table, node }) => ({ table: String(table), node: countOf(node) })),
  }
}

function wholeNumber(value: unknown): number | undefined {
  return typeof value === 'number' && Number.isSafeInteger(value) && value >= 0 ? value : undefined
}
