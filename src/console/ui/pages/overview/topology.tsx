/**
 * The topology diagram: endpoints, nodes grouped by region, zone and machine, and the journal. The boxes are ordinary HTML, so
 * screen readers and narrow screens can use them. wires.tsx draws the connections behind them.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { EndpointInfo, MachineInfo, NodeInfo, Overview, RegionInfo } from '../../../api.ts'
import { onSingleClick, Badge } from '../../components/basics.tsx'
import { showToast } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { startNodeAction } from '../../components/node-actions.ts'
import { isReporting, NodeStateBadge, toneOf } from '../../components/node-state.tsx'
import { isAdmin, toApiError } from '../../data/client.ts'
import {
  capitalize,
  compareNames,
  formatBytes,
  formatCount,
  formatDuration,
  formatRate,
  plural,
  unknown,
} from '../../format.ts'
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

/**
 * Start and Kill each keep their place, so that a repeated click cannot trigger the opposite action. They use
 * aria-disabled, because a disabled button would lose the keyboard focus.
 */
function DemoButton({ node, action }: { readonly node: NodeInfo; readonly action: 'start' | 'kill' }): VNode {
  const label = capitalize(action)
  const isEnabled = node.stopped === (action === 'start')
  const style = action === 'start' ? 'primary' : 'risky'
  const act = (): void =>
    void startNodeAction({ action, node: node.id }).catch((thrown: unknown) =>
      showToast('bad', `${label} ${node.id} failed: ${toApiError(thrown).message}`),
    )
  return (
    <button
      type="button"
      class={`button small ${isEnabled ? style : ''}`}
      aria-label={`${label} ${node.id}`}
      aria-disabled={!isEnabled}
      onClick={onSingleClick(() => isEnabled && act())}
    >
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
      {canKill && (
        <div class="node-buttons">
          <DemoButton node={node} action="start" />
          <DemoButton node={node} action="kill" />
        </div>
      )}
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

function Journal({ cluster: { journal, machines, nodes, regions } }: Props): VNode {
  const primary = regions?.find(({ role }) => role === 'primary')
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
        {primary && (
          <>
            <dt>Region</dt>
            <dd class="wrap">{primary.name}</dd>
          </>
        )}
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

function RegionState({
  region: { role, lagMs, contactAgeMs, rpoBlocked },
}: {
  readonly region: RegionInfo
}): VNode | null {
  const problem = (text: string): VNode => (
    <Badge tone="bad" icon="failed">
      {text}
    </Badge>
  )
  if (contactAgeMs === null) return problem('No contact')
  if (contactAgeMs > contactMsMax) return problem(`No contact for ${formatDuration(contactAgeMs)}`)
  if (rpoBlocked) return problem('Commits wait for the RPO bound')
  return role === 'primary' || lagMs === null ? null : <Badge icon="clock">Lag {formatDuration(lagMs)}</Badge>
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
              <span>Region {region.name}</span>
              <Badge tone={region.role === 'primary' ? 'accent' : 'neutral'}>{capitalize(region.role)}</Badge>
              <RegionState region={region} />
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
