/**
 * Formats metrics in the Prometheus text format (version 0.0.4). Names follow its conventions, such as `_total` for
 * counters. Pure.
 *
 * @module
 */
import type { EventQueueCounts } from '../../core/event-queue.ts'
import { latencyBoundsMs } from '../../core/latency.ts'
import type { SlotStatus } from '../../core/slot-status.ts'
import type { VerificationSummary } from '../../core/verification.ts'
import type { WriteNodes } from '../../core/write-nodes.ts'
import { voterCountFor } from '../../etcd/membership-plan.ts'
import { inRegionOfEtcd } from '../model/quorum.ts'
import type { ProxyStatus } from '../../proxy/index.ts'
import type { BackupReport } from '../model/backup-election.ts'
import { isReady } from '../model/health.ts'
import type { DatabaseCounts } from '../ipc/messages.ts'
import type { RegionStatus } from '../model/regions.ts'
import type { MachineStatus, NodeState } from '../model/status.ts'
import type { ClusterVersionInfo } from '../../console/api.ts'
import { completeCopies, expectedCopies } from '../model/copies.ts'

export const metricsType = 'text/plain; version=0.0.4; charset=utf-8'

export interface NodeSample {
  /** The node's name, such as `n1`. */
  readonly name: string
  readonly state: NodeState
  readonly draining: boolean
  readonly position: number
  readonly lag: number
  readonly sessions: number
  readonly isSaturated?: boolean
  readonly rebuildAt?: string | undefined
  readonly counts: readonly DatabaseCounts[]
}

type Labels = Readonly<Record<string, string | number>>
type Sample = readonly [labels: Labels, value: number]

/** Formats the per-node metrics. */
export function nodeMetrics(nodes: readonly NodeSample[]): string {
  const each = (value: (node: NodeSample) => number): Sample[] =>
    nodes.map((node) => [{ node: node.name }, value(node)])
  return [
    family(
      'allwrite_node_up',
      'gauge',
      'Whether the node is running and responding.',
      each((node) => flag(isUp(node.state))),
    ),
    family(
      'allwrite_node_ready',
      'gauge',
      'Whether the node accepts new sessions.',
      each((node) => flag(isReady(node))),
    ),
    family(
      'allwrite_node_draining',
      'gauge',
      'Whether the node is draining.',
      each((node) => flag(node.draining)),
    ),
    family(
      'allwrite_node_saturated',
      'gauge',
      'Whether queries saturate the CPUs of the node.',
      each((node) => flag(node.isSaturated === true)),
    ),
    family(
      'allwrite_node_state',
      'gauge',
      'The state of the node, as a label; always 1.',
      nodes.map(({ name, state }) => [{ node: name, state }, 1]),
    ),
    family(
      'allwrite_node_rebuild_timestamp_seconds',
      'gauge',
      'Unix time at which the delayed rebuild of a node that keeps diverging starts; 0 if none is delayed.',
      each(({ rebuildAt }) => (rebuildAt === undefined ? 0 : Date.parse(rebuildAt) / 1000)),
    ),
    family(
      'allwrite_node_position',
      'gauge',
      'Last journal position that the node has applied.',
      each((node) => node.position),
    ),
    family(
      'allwrite_node_lag_entries',
      'gauge',
      'Journal entries that the node has not applied yet.',
      each((node) => node.lag),
    ),
    family(
      'allwrite_node_sessions',
      'gauge',
      'Client sessions.',
      each((node) => node.sessions),
    ),
    family(
      'allwrite_transactions_committed_total',
      'counter',
      'Write transactions committed by clients of this node since its agent started.',
      nodes.flatMap(({ name, counts }) =>
        counts.map(({ database, committed }): Sample => [{ node: name, database }, committed]),
      ),
    ),
    commitLatency(nodes),
    family(
      'allwrite_conflicts_total',
      'counter',
      'Transactions aborted by a conflict, by conflicting table and reason.',
      nodes.flatMap(({ name, counts }) =>
        counts.flatMap(({ database, conflicts }) =>
          conflicts.map(({ table, reason, count }): Sample => [{ node: name, database, table, reason }, count]),
        ),
      ),
    ),
    retries(nodes),
    eventQueues(nodes),
  ].join('')
}

const retries = (nodes: readonly NodeSample[]): string =>
  family(
    'allwrite_retries_total',
    'counter',
    'Transactions that this node ran again after a conflict.',
    nodes.flatMap(({ name, counts }) =>
      counts.map(({ database, retried }): Sample => [{ node: name, database }, retried]),
    ),
  )

/** Every node reports the same replicated queue. */
function eventQueues(nodes: readonly NodeSample[]): string {
  const queue = (name: string, help: string, field: keyof EventQueueCounts): string =>
    family(
      name,
      'gauge',
      help,
      nodes.flatMap(({ name: node, counts }) =>
        counts.flatMap(({ database, events }): Sample[] => (events ? [[{ node, database }, events[field]]] : [])),
      ),
    )
  return [
    queue('allwrite_lambda_events_waiting', 'Committed Lambda events that are waiting for delivery.', 'waiting'),
    queue('allwrite_lambda_events_held', 'Lambda events that are held until an operator retries them.', 'held'),
    queue('allwrite_lambda_events_oldest_seconds', 'Age of the oldest waiting Lambda event.', 'oldestSeconds'),
  ].join('')
}

function commitLatency(nodes: readonly NodeSample[]): string {
  const name = 'allwrite_commit_duration_seconds'
  const lines = nodes.flatMap(({ name: node, counts }) =>
    counts.flatMap(({ database, latency }) => {
      if (latency === undefined) return []
      let total = 0
      const buckets = latency.buckets.map((count, index) => {
        const boundMs = latencyBoundsMs[index]
        total += count
        return line(`${name}_bucket`, [{ node, database, le: boundMs === undefined ? '+Inf' : boundMs / 1000 }, total])
      })
      const labels = { node, database }
      return [...buckets, line(`${name}_sum`, [labels, latency.sumMs / 1000]), line(`${name}_count`, [labels, total])]
    }),
  )
  const help = 'Time from the submission of a write transaction to its commit on its own node.'
  return family(name, 'histogram', help, []) + lines.join('')
}

export interface ClusterSample {
  readonly journalPosition: number
  readonly paused: boolean
  readonly pinned: { readonly epoch: number; readonly node: number }
  readonly writeNodes?: WriteNodes | undefined
}

/** Formats the cluster-wide metrics. */
export function clusterMetrics({ journalPosition, paused, pinned, writeNodes }: ClusterSample): string {
  return [
    family('allwrite_journal_position', 'gauge', 'Last position of the journal.', [[{}, journalPosition]]),
    family('allwrite_paused', 'gauge', 'Whether client traffic is paused.', [[{}, flag(paused)]]),
    // The epoch increases whenever the writer changes: on its first assignment, on a failover and on a drain.
    family('allwrite_pinned_epoch', 'gauge', 'Epoch of the pinned writer.', [[{}, pinned.epoch]]),
    family(
      'allwrite_pinned_writer',
      'gauge',
      'The pinned writer, as a label; always 1.',
      pinned.epoch === 0 ? [] : [[{ node: `n${pinned.node}` }, 1]],
    ),
    family(
      'allwrite_write_node',
      'gauge',
      'The write node of each database and region, as a label; always 1.',
      (writeNodes?.assignments ?? []).map(({ database, region, node }) => [{ database, region, node: `n${node}` }, 1]),
    ),
  ].join('')
}

/** An undefined value is unknown, and its series is omitted. */
export interface MachineSample {
  readonly backupAgeSeconds?: number | undefined
  readonly archiveLagSeconds?: number | undefined
  readonly archivePosition?: number | undefined
  readonly journalBytes?: number | undefined
  readonly journalRetainBytes?: number
  readonly journalCapBytes?: number
  readonly journalFreeBytes?: number | undefined
  readonly certificates: readonly { readonly name: string; readonly expirySeconds: number }[]
}

/** Formats the metrics of this machine's backups, journal and certificates. */
export const machineMetrics = (sample: MachineSample): string =>
  [
    gauge(
      'allwrite_backup_age_seconds',
      'Age of the last base backup that this machine took or found.',
      sample.backupAgeSeconds,
    ),
    gauge(
      'allwrite_archive_lag_seconds',
      'Time since the archive last contained every commit.',
      sample.archiveLagSeconds,
    ),
    gauge('allwrite_archive_position', 'Last journal position in the archive.', sample.archivePosition),
    gauge('allwrite_journal_size_bytes', 'Size of the journal on this machine.', sample.journalBytes),
    gauge('allwrite_journal_retain_bytes', 'Value of --journal-retain.', sample.journalRetainBytes),
    gauge('allwrite_journal_cap_bytes', 'Value of --journal-cap.', sample.journalCapBytes),
    gauge('allwrite_journal_disk_free_bytes', 'Free space on the file system of the journal.', sample.journalFreeBytes),
    family(
      'allwrite_certificate_expiry_timestamp_seconds',
      'gauge',
      'Unix time at which the certificate expires; 0 if it is unreadable.',
      sample.certificates.map(({ name, expirySeconds }) => [{ certificate: name }, expirySeconds]),
    ),
  ].join('')

/** Formats this machine's part in the cluster's backups. Without a schedule, the series are omitted. */
export const backupMetrics = (report: BackupReport | undefined): string =>
  [
    gauge(
      'allwrite_backup_active',
      "Whether this machine runs the cluster's backups.",
      report && flag(report.isActive),
    ),
    family(
      'allwrite_backup_failure',
      'gauge',
      "1 while a failure of the cluster's backups on this machine is unresolved.",
      report?.failure === undefined ? [] : [[{ reason: report.failure.message }, 1]],
    ),
  ].join('')

/** Formats the metrics of the machines and their votes. Votes are omitted unless the cluster runs its own etcd. */
export function quorumMetrics(machines: readonly MachineStatus[]): string {
  const hasOwnEtcd = machines.some(({ vote, etcd }) => vote !== undefined || etcd !== undefined)
  // Without a quorum the member list is unavailable, so no vote counts as available.
  const voters = machines.filter(({ vote }) => vote === true)
  const available = voters.filter(({ state, etcd }) => (etcd === undefined ? state !== 'away' : etcd === 'up'))
  const staying = inRegionOfEtcd(machines).filter(({ state }) => state !== 'leaving')
  const expected = Math.max(voters.length, voterCountFor(staying.length))
  return [
    family(
      'allwrite_machine_up',
      'gauge',
      'The supervisor of the machine responds.',
      machines.map(({ id, state }) => [{ machine: id }, flag(state === 'up')]),
    ),
    gauge(
      'allwrite_copies_complete',
      'Machines that respond and have complete data.',
      machines.length > 0 ? completeCopies(machines).length : undefined,
    ),
    gauge(
      'allwrite_copies_expected',
      'Machines that should have complete data.',
      machines.length > 0 ? expectedCopies(machines) : undefined,
    ),
    gauge(
      'allwrite_votes_available',
      'Voting etcd members that respond; 0 without a quorum.',
      hasOwnEtcd ? available.length : undefined,
    ),
    gauge(
      'allwrite_votes_expected',
      'Voting etcd members that the cluster should have.',
      hasOwnEtcd ? expected : undefined,
    ),
  ].join('')
}

/** Formats the cluster version and the machines' releases. A machine whose release is unknown is omitted. */
export const versionMetrics = (
  { current, newest, held }: ClusterVersionInfo,
  machines: readonly Pick<MachineStatus, 'id' | 'release'>[],
): string =>
  [
    gauge('allwrite_cluster_version', 'The cluster version.', current),
    gauge('allwrite_cluster_version_newest', "Highest cluster version that this machine's release supports.", newest),
    gauge('allwrite_cluster_version_held', 'Whether the operator holds the cluster version.', flag(held)),
    family(
      'allwrite_machine_release',
      'gauge',
      'The release of the machine, as a label; always 1.',
      machines.flatMap(({ id, release }): Sample[] => (release === undefined ? [] : [[{ machine: id, release }, 1]])),
    ),
  ].join('')

export function slotMetrics(slots: readonly SlotStatus[]): string {
  const each = (name: string, help: string, value: (slot: SlotStatus) => number): string =>
    family(
      name,
      'gauge',
      help,
      slots.map((slot) => [{ slot: slot.name, database: slot.database }, value(slot)]),
    )
  return [
    each('allwrite_slot_active', '1 if a client is reading the replication slot.', ({ state }) =>
      Number(state === 'active'),
    ),
    each('allwrite_slot_lost', '1 if no node has the changes that the slot needs.', ({ state }) =>
      Number(state === 'lost'),
    ),
    each('allwrite_slot_lag_entries', "Journal entries since the slot's confirmed LSN.", (slot) => slot.lagEntries),
    each(
      'allwrite_slot_retained_bytes',
      'WAL kept for the slot, on the node closest to its limit.',
      (slot) => slot.retainedBytes,
    ),
    each(
      'allwrite_slot_retained_limit_bytes',
      'The value of --slot-wal on that node.',
      (slot) => slot.retainedBytesMax,
    ),
  ].join('')
}

/** Formats the result of the latest verification. The series are absent until there has been one. */
export function verificationMetrics(summary: VerificationSummary | undefined): string {
  const seconds = (time: string | null): number => (time === null ? 0 : Date.parse(time) / 1000)
  return [
    gauge(
      'allwrite_verify_last_run_timestamp_seconds',
      'Unix time at which the latest verification ended.',
      summary && seconds(summary.finishedAt),
    ),
    gauge(
      'allwrite_verify_last_complete_timestamp_seconds',
      'Unix time at which a verification last checked everything on all nodes; 0 if every full run was incomplete.',
      summary?.fullRunAt == null ? undefined : seconds(summary.completeAt),
    ),
    gauge(
      'allwrite_verify_differences',
      'Differences and corrupt indexes that the latest verification found, including repaired ones.',
      summary?.differences,
    ),
    gauge(
      'allwrite_verify_unresolved',
      'Differences and corrupt indexes that need an operator.',
      summary?.unresolved.length,
    ),
    gauge(
      'allwrite_verify_nodes_not_checked',
      'Nodes that the latest verification did not check, entirely or in part.',
      summary?.nodesNotChecked.length,
    ),
  ].join('')
}

/** Formats the metrics of the regions, as this machine sees them. A value that is unknown is omitted. */
export function regionMetrics(regions: readonly RegionStatus[]): string {
  const each = (value: (region: RegionStatus) => number | null, unit = 1): Sample[] =>
    regions.flatMap((region): Sample[] => {
      const known = value(region)
      return known === null ? [] : [[{ region: region.name }, known / unit]]
    })
  return [
    family(
      'allwrite_region_primary',
      'gauge',
      'Whether the region is the primary region.',
      each(({ role }) => flag(role === 'primary')),
    ),
    family(
      'allwrite_region_epoch',
      'gauge',
      'Newest epoch that the region is known to be in.',
      each(({ epoch }) => epoch),
    ),
    family(
      'allwrite_region_position',
      'gauge',
      'Last journal position that the region has on disk.',
      each(({ position }) => position),
    ),
    family(
      'allwrite_region_lag_seconds',
      'gauge',
      'Age of the oldest journal entry that the region lacks.',
      each(({ lagMs }) => lagMs, 1000),
    ),
    family(
      'allwrite_region_contact_age_seconds',
      'gauge',
      'Time since the last report from the region.',
      each(({ contactAgeMs }) => contactAgeMs, 1000),
    ),
    family(
      'allwrite_region_received_bytes_total',
      'counter',
      'Journal bytes that the region has received from other regions.',
      each(({ receivedBytes }) => receivedBytes),
    ),
    gauge(
      'allwrite_rpo_blocked',
      'Whether commits are waiting because of the RPO bound.',
      regions.length === 0 ? undefined : flag(regions.some(({ rpoBlocked }) => rpoBlocked)),
    ),
  ].join('')
}

const gauge = (name: string, help: string, value: number | undefined): string =>
  family(name, 'gauge', help, value === undefined ? [] : [[{}, value]])

/** Formats the metrics of one proxy. */
export function proxyMetrics({ endpoints, pinnedMoves }: ProxyStatus): string {
  return [
    family(
      'allwrite_proxy_clients',
      'gauge',
      'Clients that are connected.',
      endpoints.map(({ name, clients }) => [{ endpoint: name }, clients]),
    ),
    family(
      'allwrite_proxy_clients_waiting',
      'gauge',
      'Clients that are waiting for a node.',
      endpoints.map(({ name, waiting }) => [{ endpoint: name }, waiting]),
    ),
    admissionMetrics(endpoints),
    family(
      'allwrite_proxy_server_connections',
      'gauge',
      'Connections to nodes.',
      endpoints.flatMap(({ name, connections }) =>
        connections.map(([node, count]): Sample => [{ endpoint: name, node: `n${node}` }, count]),
      ),
    ),
    family(
      'allwrite_proxy_pinned_sessions',
      'gauge',
      'Sessions that are pinned to a server connection, by reason.',
      pooled(endpoints).flatMap(({ name, pool }) =>
        pool.pins.map(([reason, count]): Sample => [{ endpoint: name, reason }, count]),
      ),
    ),
    family(
      'allwrite_proxy_connections_lost_total',
      'counter',
      'Connections to nodes that were lost while a session was using them.',
      pooled(endpoints).map(({ name, pool }) => [{ endpoint: name }, pool.failovers.lost]),
    ),
    family(
      'allwrite_proxy_masked_conflicts_total',
      'counter',
      'Conflicts resolved by a transparent replay of the transaction.',
      pooled(endpoints).map(({ name, pool }) => [{ endpoint: name }, pool.failovers.masked]),
    ),
    family(
      'allwrite_proxy_table_home',
      'gauge',
      'The write node to which conflicts on the table have moved sessions, as a label; always 1.',
      pooled(endpoints).flatMap(({ name, pool }) =>
        pool.balancing.homes.map(({ database, table, node }): Sample => [
          { endpoint: name, database, table, node: `n${node}` },
          1,
        ]),
      ),
    ),
    family(
      'allwrite_proxy_home_transactions_total',
      'counter',
      'Transactions of balanced sessions that ran on the write node because of a conflict.',
      pooled(endpoints).map(({ name, pool }) => [{ endpoint: name }, pool.balancing.atHome]),
    ),
    family(
      'allwrite_proxy_replays_total',
      'counter',
      'Transactions whose connection was lost, by outcome.',
      pooled(endpoints).flatMap(({ name, pool: { failovers } }) =>
        (['replayed', 'differed', 'committed', 'unknown'] as const).map((outcome): Sample => [
          { endpoint: name, outcome },
          failovers[outcome],
        ]),
      ),
    ),
    family('allwrite_proxy_failovers_total', 'counter', 'Changes of the pinned writer that this proxy initiated.', [
      [{}, pinnedMoves],
    ]),
  ].join('')
}

const pooled = (endpoints: ProxyStatus['endpoints']) =>
  endpoints.flatMap((endpoint) => (endpoint.pool === undefined ? [] : [{ ...endpoint, pool: endpoint.pool }]))

function family(
  name: string,
  type: 'counter' | 'gauge' | 'histogram',
  help: string,
  samples: readonly Sample[],
): string {
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${samples.map((sample) => line(name, sample)).join('')}`
}

const line = (name: string, [labels, value]: Sample): string => `${name}${labelText(labels)} ${value}\n`

function labelText(labels: Labels): string {
  const parts = Object.entries(labels).map(([name, value]) => `${name}="${escaped(String(value))}"`)
  return parts.length === 0 ? '' : `{${parts.join(',')}}`
}

/** Escapes a label value. Table names are chosen by users and can contain any character. */
const escaped = (text: string): string =>
  text
    .replaceAll('\\', String.raw`\\`)
    .replaceAll('"', String.raw`\"`)
    .replaceAll('\n', String.raw`\n`)

const flag = (is: boolean): number => (is ? 1 : 0)

function admissionMetrics(endpoints: ProxyStatus['endpoints']): string {
  const each = (count: 'waiting' | 'delayed' | 'waitedMs' | 'refused', unit = 1): Sample[] =>
    pooled(endpoints).map(({ name, pool }) => [{ endpoint: name }, pool.admission[count] / unit])
  return [
    family(
      'allwrite_proxy_admission_waiting',
      'gauge',
      'Transactions that wait for a saturated node.',
      each('waiting'),
    ),
    family('allwrite_proxy_admission_delayed_total', 'counter', 'Transactions that had to wait.', each('delayed')),
    family('allwrite_proxy_admission_wait_seconds_total', 'counter', 'Time that they waited.', each('waitedMs', 1000)),
    family(
      'allwrite_proxy_admission_refused_total',
      'counter',
      'Transactions that found the queue full.',
      each('refused'),
    ),
  ].join('')
}

const isUp = (state: NodeState): boolean => !['down', 'hung', 'silent'].includes(state)
