/**
 * The topology diagram: endpoints, nodes grouped by region, zone and machine, and the journal. The boxes are ordinary HTML, so
 * screen readers and narrow screens can use them. wires.tsx draws the connections behind them.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { EndpointInfo, MachineInfo, NodeInfo, Overview, RegionInfo } from '../../../api.ts'
import { Badge } from '../../components/basics.tsx'
import { showToast } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { startNodeAction } from '../../components/node-actions.ts'
import { isReporting, NodeStateBadge, toneOf } from '../../components/node-state.tsx'
import { isAdmin, toApiError } from '../../data/client.ts'
import { compareNames, formatBytes, formatCount, formatDuration, formatRate, plural, unknown } from '../../format.ts'
import { Wires, type Wire } from './wires.tsx'

/** A cluster with more nodes than this is drawn more compactly, and with fewer idle wires. */
const denseAbove = 6

interface Props {
  readonly cluster: Overview
}

function Endpoint({ endpoint: { name, address, clients, waiting } }: { readonly endpoint: EndpointInfo }): VNode {
  return (
    <li class="box endpoint" data-box={`endpoint ${name}`}>
      <Icon name="endpoint" />
      <strong>{name}</strong>
      <span class="muted nowrap">{plural(clients, 'client')}</span>
      <code class="faint">{address}</code>
      {waiting > 0 && (
        <Badge tone="warn" icon="clock">
          {formatCount(waiting)} waiting
        </Badge>
      )}
    </li>
  )
}

/** One button that changes its action, so that it keeps the keyboard focus. */
function KillButton({ node }: { readonly node: NodeInfo }): VNode {
  const action = node.stopped ? 'start' : 'kill'
  const label = node.stopped ? 'Start' : 'Kill'
  const act = (): void =>
    void startNodeAction({ action, node: node.id }).catch((thrown: unknown) =>
      showToast('bad', `${label} ${node.id} failed: ${toApiError(thrown).message}`),
    )
  return (
    <button
      type="button"
      class={`button small ${node.stopped ? 'primary' : 'risky'}`}
      aria-label={`${label} ${node.id}`}
      onClick={act}
    >
      <Icon name={action} />
      {label}
    </button>
  )
}

function Node({ node, canKill }: { readonly node: NodeInfo; readonly canKill: boolean }): VNode {
  const figure = (label: string, value: string): VNode => (
    <div>
      <dt>{label}</dt>
      <dd>{isReporting(node) ? value : unknown}</dd>
    </div>
  )
  return (
    <li class={`box node tone-${toneOf(node)}`} data-box={`node ${node.id}`} aria-label={`Node ${node.id}`}>
      <div class="node-name">
        <Icon name="database" />
        <strong>{node.id}</strong>
        <NodeStateBadge node={node} />
      </div>
      <dl>
        {figure('Commits/s', formatRate(node.commitsPerSecond))}
        {figure('Sessions', formatCount(node.sessions))}
        {figure('Lag', formatRate(node.lag))}
      </dl>
      {canKill && <KillButton node={node} />}
      {node.note !== null && !node.stopped && <p class="muted">{node.note}</p>}
    </li>
  )
}

function Machine({ machine, cluster }: Props & { readonly machine: MachineInfo }): VNode {
  const nodes = cluster.nodes.filter((node) => node.machine === machine.id)
  return (
    <section class="machine" aria-label={`Machine ${machine.id}`}>
      <header>
        <Icon name="nodes" />
        <strong>{machine.id}</strong>
        <code class="faint">{machine.address}</code>
        <span class="badges">
          {machine.release !== null && <Badge>Release {machine.release}</Badge>}
          {nodes.length === 0 && <Badge>Witness</Badge>}
          {machine.isLocal && cluster.machines.length > 1 && <Badge>This machine</Badge>}
          {machine.state === 'away' && (
            <Badge tone="bad" icon="failed">
              Unreachable
            </Badge>
          )}
          {machine.state === 'leaving' && (
            <Badge tone="warn" icon="busy">
              Leaving
            </Badge>
          )}
        </span>
      </header>
      <ul>
        {nodes.map((node) => (
          <Node key={node.id} node={node} canKill={cluster.demo !== undefined && isAdmin()} />
        ))}
      </ul>
    </section>
  )
}

function EtcdRole({ etcd }: { readonly etcd: NonNullable<MachineInfo['etcd']> }): VNode {
  if (!etcd.up)
    return (
      <Badge tone="bad" icon="failed">
        Down
      </Badge>
    )
  if (etcd.leader)
    return (
      <Badge tone="accent" icon="leader">
        Leader
      </Badge>
    )
  if (etcd.voter === null)
    return (
      <Badge tone="warn" icon="warning">
        No quorum
      </Badge>
    )
  return <Badge>{etcd.voter ? 'Follower' : 'Learner'}</Badge>
}

const journalKinds = { file: 'Local files', etcd: 'etcd', 'external-etcd': 'External etcd' } as const

function Journal({ cluster: { journal, machines, nodes } }: Props): VNode {
  return (
    <section
      class={journal.problem === null ? 'box journal' : 'box journal tone-bad'}
      data-box="journal"
      aria-label="Journal"
    >
      <header>
        <Icon name="journal" />
        <strong>Journal</strong>
        <span class="faint">{journalKinds[journal.kind]}</span>
      </header>
      <dl>
        <dt>Position</dt>
        <dd>{nodes.some(isReporting) ? formatCount(journal.position) : unknown}</dd>
        {journal.bytes !== null && (
          <>
            <dt>Size</dt>
            <dd>{formatBytes(journal.bytes)}</dd>
          </>
        )}
        {machines.flatMap(({ id, etcd }) =>
          etcd === null
            ? []
            : [
                <dt key={id}>etcd on {id}</dt>,
                <dd key={`${id} role`}>
                  <EtcdRole etcd={etcd} />
                </dd>,
              ],
        )}
      </dl>
      {journal.problem !== null && (
        <p>
          <Icon name="failed" />
          {journal.problem}
        </p>
      )}
    </section>
  )
}

/** Each node is wired to the journal and the cluster endpoint, and to each other endpoint that uses it or would use it. */
function wiresOf({ endpoints, nodes, journal }: Overview): Wire[] {
  return nodes.flatMap((node) => {
    const box = `node ${node.id}`
    const inbound = endpoints.flatMap(({ name, kind, connections }): Wire[] => {
      const isUsed = connections.some((connection) => connection.node === node.id && connection.count > 0)
      const isCandidate =
        kind === 'pinned' ? node.isWriter : name === 'reader' && node.state === 'serving' && nodes.length <= denseAbove
      if (!isUsed && kind !== 'cluster' && !isCandidate) return []
      const state = node.state !== 'serving' ? 'broken' : isUsed ? 'active' : 'idle'
      return [{ from: `endpoint ${name}`, to: box, state }]
    })
    const isCut = toneOf(node) === 'bad' || !isReporting(node) || journal.problem !== null
    const isActive = nodes.some(({ commitsPerSecond }) => commitsPerSecond > 0)
    return [...inbound, { from: box, to: 'journal', state: isCut ? 'broken' : isActive ? 'active' : 'idle' }]
  })
}

function Zones({ cluster, region }: Props & { readonly region?: string }): VNode {
  const machines = cluster.machines.filter((machine) => machine.region === region)
  const zones = [...new Set(machines.map(({ zone }) => zone))].sort((a, b) => compareNames(a ?? '', b ?? ''))
  return (
    <>
      {zones.map((zone) => (
        <div key={zone} class="zone">
          {zones.some((name) => name !== null) && <h3>{zone === null ? 'No zone' : `Zone ${zone}`}</h3>}
          {machines
            .filter((machine) => machine.zone === zone)
            .map((machine) => (
              <Machine key={machine.id} machine={machine} cluster={cluster} />
            ))}
        </div>
      ))}
    </>
  )
}

/** A region that has not reported for this many ms counts as out of contact. */
const contactMsMax = 5_000

function describeRegion({ role, lagMs, contactAgeMs }: RegionInfo): string {
  if (contactAgeMs === null) return `${role}, no contact`
  if (contactAgeMs > contactMsMax) return `${role}, no contact for ${formatDuration(contactAgeMs)}`
  return role === 'primary' || lagMs === null ? role : `${role}, lag ${formatDuration(lagMs)}`
}

export function Topology({ cluster }: Props): VNode {
  return (
    <div class={cluster.nodes.length > denseAbove ? 'topology dense' : 'topology'}>
      <ul class="endpoints" aria-label="Endpoints">
        {cluster.endpoints.map((endpoint) => (
          <Endpoint key={endpoint.name} endpoint={endpoint} />
        ))}
      </ul>
      <div class="zones">
        {cluster.regions?.map((region) => (
          <section key={region.name} class="region" aria-label={`Region ${region.name}`}>
            <h3>
              Region {region.name} <span class="muted">{describeRegion(region)}</span>
            </h3>
            <Zones cluster={cluster} region={region.name} />
          </section>
        )) ?? <Zones cluster={cluster} />}
      </div>
      <Journal cluster={cluster} />
      <Wires wires={wiresOf(cluster)} />
    </div>
  )
}
