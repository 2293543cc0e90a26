/**
 * `allwrite status`: shows the state of the cluster. It also works when the cluster is down.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { createColors } from 'picocolors'
import { realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { clusterResourceId, rootAccessKey } from '../../../aws/cluster-access.ts'
import { AllwriteError } from '../../../core/errors.ts'
import type { SlotStatus } from '../../../core/slot-status.ts'
import { describeSummary, type VerificationSummary } from '../../../core/verification.ts'
import { proxyKeys } from '../../../login/proxy-token.ts'
import { backupLines } from '../../model/backup-status.ts'
import { readClusterFile, readSecrets } from '../../data-dir/cluster-dir.ts'
import { describeDisruption } from '../../disruption/lease.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { hidePassword, wantsColor } from '../../events.ts'
import { fieldsOf } from '../../json.ts'
import { describeOutdated } from '../../../postgres/releases.ts'
import { quorumWarnings } from '../../model/quorum.ts'
import type { RegionStatus } from '../../model/regions.ts'
import { peerTokenName } from '../../remote-proxy/token.ts'
import { findValidPassword, withPassword } from '../../data-dir/password.ts'
import { configurationWarnings } from '../../settings/status.ts'
import { formatNodeState, type ClusterStatus, type MachineStatus, type NodeStatus } from '../../model/status.ts'
import { downStatus } from '../../data-dir/down-status.ts'
import { unattendedStatus } from '../../processes/unattended.ts'
import { requireCompatibleProcess } from '../../model/releases.ts'
import { describeVersion } from '../../data-dir/version-status.ts'
import { formatCliError, exitCodes } from '../errors.ts'
import { dataOption, examples } from '../option.ts'
import { describeRotation } from '../../model/rotation-phases.ts'
import { copyWarning, expectedCopies } from '../../model/copies.ts'

export function addStatus(program: Command, done: (exitCode: number) => void): void {
  program
    .command('status')
    .description('show the state of the cluster and its nodes; if the cluster is down, exit with code 3')
    .addOption(dataOption())
    .addOption(
      new Option(
        '--json',
        'print the status as JSON, including the passwords in the connection URLs and the root access key',
      ).env('ALLWRITE_JSON'),
    )
    .addHelpText('after', examples('allwrite status', "allwrite status --json | jq -r '.nodes[0].url'"))
    .action(async (options: unknown) => {
      const { data, json } = fieldsOf(options)
      const status = await readStatus(String(data))
      process.stdout.write(
        json === undefined
          ? formatStatusTable(status, wantsColor(process.stdout))
          : `${JSON.stringify({ ...withUrls(status, await findValidPassword(status.dir)), aws: awsAccessOf(status.dir) })}\n`,
      )
      if (status.state === 'down') {
        const removal = (await import('../../members/revocation.ts')).recordedExclusion(status.dir)
        if (removal !== undefined) process.stderr.write(formatCliError(removal))
      }
      done(status.state === 'down' ? exitCodes.down : exitCodes.done)
    })
}

/** Only this command adds the root access key. It is not part of the status that the supervisor serves. */
function awsAccessOf(dir: string): object | undefined {
  const secrets = readSecrets(dir)
  if (secrets === undefined) return undefined
  return { resourceId: clusterResourceId(proxyKeys(() => secrets).sealKey), ...rootAccessKey(secrets.agentSecret) }
}

/** Returns the status with the currently valid password in its URLs. */
const withUrls = (status: ClusterStatus, password: string | undefined): ClusterStatus => {
  const { cluster, reader, proxy, endpoints, nodes } = status
  const renewed = <T extends { readonly url: string }>(one: T): T => ({ ...one, url: withPassword(one.url, password) })
  return {
    ...status,
    cluster: withPassword(cluster, password),
    reader: withPassword(reader, password),
    proxy: withPassword(proxy, password),
    endpoints: endpoints.map(renewed),
    nodes: nodes.map(renewed),
  }
}

/**
 * Returns the status from the supervisor. If none is running, derives it from the cluster directory.
 * @throws AllwriteError configuration if the directory contains no cluster
 */
export async function readStatus(data: string): Promise<ClusterStatus> {
  const running = await requestSupervisor(data, 'status')
  if (running) {
    requireCompatibleProcess('this machine', running.clusterVersion)
    return running
  }
  const dir = resolve(data)
  const file = readClusterFile(dir)
  const secrets = file && readSecrets(dir)
  if (!secrets) {
    throw new AllwriteError('configuration', `there is no cluster in "${dir}"`, {
      hint: 'Create a cluster with "allwrite up", or specify its data directory with --data.',
    })
  }
  const cluster = { dir: realpathSync(dir), file, secrets }
  return (await unattendedStatus(cluster)) ?? downStatus(cluster)
}

const columns = (rows: readonly (readonly string[])[], isNumber: (column: number) => boolean): readonly string[] => {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)))
  return rows.map((row) =>
    row
      .map((cell, column) => (isNumber(column) ? cell.padStart(widths[column] ?? 0) : cell.padEnd(widths[column] ?? 0)))
      .join('  ')
      .trimEnd(),
  )
}

const machineLines = ({ machines = [], regions = [] }: ClusterStatus): readonly string[] => {
  const vote = ({ vote: has, region: name }: MachineStatus): string => {
    if (has !== undefined) return has ? 'yes' : 'no'
    const role = regions.find((one) => one.name === name)?.role
    if (role === 'secondary') return 'no'
    // A primary region of one machine needs no etcd.
    return role === 'primary' && machines.filter((one) => one.region === name).length === 1 ? '-' : '?'
  }
  const zone = (text: string | undefined) => (machines.some((machine) => machine.zone) ? [text ?? '-'] : [])
  const region = (text: string | undefined) => (machines.some((machine) => machine.region) ? [text ?? '-'] : [])
  const rows = machines.map((machine) => [
    machine.id,
    machine.state,
    vote(machine),
    machine.etcd ?? '-',
    machine.data ?? '?',
    ...region(machine.region),
    ...zone(machine.zone),
    machine.address,
    machine.release ?? '?',
  ])
  return columns(
    [['machine', 'state', 'vote', 'etcd', 'data', ...region('region'), ...zone('zone'), 'address', 'release'], ...rows],
    () => false,
  )
}

const copyLines = ({ machines = [], completeCopies }: ClusterStatus): readonly string[] =>
  completeCopies === undefined ? [] : [`complete copies of the data: ${completeCopies} of ${expectedCopies(machines)}`]

const proxyLines = (
  { remoteProxies = [], proxyTokens = [] }: ClusterStatus,
  dim: (text: string) => string,
): readonly string[] => {
  const rows = remoteProxies.map(({ host, state, clients, token, zone = '-', address, release }) => [
    host,
    state,
    String(clients),
    token,
    zone,
    address,
    release,
  ])
  const head = ['proxy', 'state', 'clients', 'token', 'zone', 'address', 'release']
  const [title = '', ...lines] = columns([head, ...rows], (column) => column === 2)
  const unused = proxyTokens.filter(
    (name) => name !== peerTokenName && !remoteProxies.some(({ token }) => token === name),
  )
  return [
    ...(lines.length === 0 ? [] : ['', dim(title), ...lines]),
    ...(unused.length === 0 ? [] : ['', `proxy tokens that are not in use: ${unused.join(', ')}`]),
  ]
}

const regionLines = (regions: readonly RegionStatus[]): readonly string[] => {
  const ms = (value: number | null): string => (value === null ? '?' : `${Math.round(value)} ms`)
  const rows = regions.map(({ name, role, epoch, position, lagMs, contactAgeMs }) => [
    name,
    role,
    String(epoch),
    String(position),
    ms(lagMs),
    ms(contactAgeMs),
  ])
  return columns([['region', 'role', 'epoch', 'position', 'lag', 'last contact'], ...rows], (column) => column >= 2)
}

/** Returns one line for each write node, with its databases. */
export const writeNodeLines = ({ writeNodes = [] }: ClusterStatus): readonly string[] =>
  [...new Set(writeNodes.map(({ node }) => node))].toSorted().map((node) => {
    const own = writeNodes.filter((one) => one.node === node)
    const region = own[0]?.region === undefined ? '' : ` in region ${own[0].region}`
    return `${node} is the write node${region} of ${own.map(({ database }) => JSON.stringify(database)).join(', ')}`
  })

const versionLines = ({ release, clusterVersion }: ClusterStatus): readonly string[] => [
  '',
  `${release === undefined ? '' : `release ${release}, `}${describeVersion(clusterVersion)}`,
]

const slotLine = (slot: SlotStatus, paint: ReturnType<typeof createColors>): string => {
  const start = `slot ${slot.name} of ${JSON.stringify(slot.database)}`
  if (slot.state === 'lost') return paint.red(`${start}: lost; drop it, and start again from a snapshot`)
  const retained = `${Math.round(slot.retainedBytes / 2 ** 20)} of ${Math.round(slot.retainedBytesMax / 2 ** 20)} MiB`
  const line = `${start}: ${slot.state}, ${slot.lagEntries} entries behind, retains ${retained}`
  return slot.retainedBytes > slot.retainedBytesMax / 2 ? paint.yellow(line) : line
}

const verificationLine = (summary: VerificationSummary, paint: ReturnType<typeof createColors>): string => {
  const line = `last verification: ${summary.finishedAt}, ${describeSummary(summary)}`
  if (summary.unresolved.length > 0) return paint.red(`${line}; run "allwrite verify" for details`)
  return summary.outcome === 'equal' ? line : paint.yellow(line)
}

const unattendedWords =
  'the supervisor is not running: processes that exit are not restarted until "allwrite up" takes over'

/** Formats the status as a human-readable table, without passwords. */
export function formatStatusTable(status: ClusterStatus, color: boolean): string {
  const paint = createColors(color)
  const head = ['node', 'state', 'position', 'lag', 'agent', 'postgres', 'sessions', 'address']
  const rows = status.nodes.map((node) => [
    node.id,
    node.draining ? `${formatNodeState(node)}, draining` : formatNodeState(node),
    ...(node.state === 'down'
      ? ['-', '-', '-', '-', '-']
      : [node.position, node.lag, node.agentPid, node.postgresPid, node.sessions].map((value) => String(value ?? '-'))),
    node.machine === undefined
      ? hidePassword(node.url).replace(/^.*@/, '')
      : `${hidePassword(node.url).replace(/^.*@/, '')}  ${node.machine}`,
  ])
  const [title = '', ...lines] = columns([head, ...rows], (column) => column >= 2 && column <= 6)
  const [machineTitle, ...machines] = machineLines(status)
  const [regionTitle, ...regions] = regionLines(status.regions ?? [])
  const isBlocked = status.regions?.some(({ rpoBlocked }) => rpoBlocked) === true
  const rpoState = status.rpoSuspended
    ? paint.yellow(', suspended until a secondary region follows again')
    : isBlocked
      ? paint.red(', commits are waiting for a secondary region')
      : ''
  const paintState = (row: string, node: NodeStatus | undefined) => {
    if (node?.state === 'serving') return row
    const isWrong = node?.state === 'inconsistent' || (node?.state === 'down' && !node.stopped)
    return isWrong ? paint.red(row) : paint.yellow(row)
  }
  const address = hidePassword(status.cluster).replace(/^.*@/, '')
  return [
    `cluster ${paint.bold(status.state)}${status.paused ? ', paused' : ''}  ${address}  ${paint.dim(status.dir)}`,
    '',
    paint.dim(title),
    ...lines.map((row, index) => paintState(row, status.nodes[index])),
    ...status.nodes.flatMap((node) => (node.note === undefined ? [] : [paint.dim(`${node.id}: ${node.note}`)])),
    ...(status.writeNodes?.length ? ['', ...writeNodeLines(status)] : []),
    ...(status.slots === undefined ? [] : ['', ...status.slots.map((slot) => slotLine(slot, paint))]),
    ...(status.backtrack === undefined ? [] : ['', `earliest backtrack point: ${status.backtrack.earliestTime}`]),
    ...(status.verification === undefined ? [] : ['', verificationLine(status.verification, paint)]),
    ...(status.rotation === undefined ? [] : ['', paint.yellow(`key rotation: ${describeRotation(status.rotation)}`)]),
    ...(status.disruptions ?? [])
      .filter(({ isHeld }) => isHeld)
      .map((one) => paint.yellow(`in progress: ${describeDisruption(one)}`)),
    ...backupLines(status.backups, paint.red),
    ...(status.state === 'unattended' ? ['', paint.red(unattendedWords)] : []),
    ...(status.trouble === undefined ? [] : ['', paint.red(`journal: ${status.trouble}`)]),
    ...(machines.length === 0 ? [] : ['', paint.dim(machineTitle ?? ''), ...machines, ...copyLines(status)]),
    ...(regions.length === 0 ? [] : ['', paint.dim(regionTitle ?? ''), ...regions]),
    ...(status.rpoMs === undefined ? [] : [`RPO bound: ${status.rpoMs / 1000} s${rpoState}`]),
    ...proxyLines(status, paint.dim),
    ...versionLines(status),
    ...(status.clusterId === undefined ? [] : [`cluster ID ${status.clusterId}, generation ${status.generation}`]),
    ...configurationWarnings(status.configuration).map((warning) => paint.yellow(`warning: ${warning}`)),
    ...[
      (status.completeCopies !== undefined && copyWarning(status.machines ?? [])) || [],
      ...quorumWarnings(status.machines ?? []),
      ...new Set(
        status.nodes.flatMap(({ postgresVersion }) => (postgresVersion && describeOutdated(postgresVersion)) ?? []),
      ),
    ]
      .flat()
      .map((warning) => paint.yellow(`warning: ${warning}`)),
    '',
  ].join('\n')
}
