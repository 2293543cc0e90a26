/**
 * The overview page: the cluster's health, topology, metrics, warnings and events.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Overview, Warning } from '../../../api.ts'
import { Badge, Card, Command, Notice, PageHeader, toneIcons, type Tone } from '../../components/basics.tsx'
import { Loaded } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { periods, Segmented } from '../../components/inputs.tsx'
import { useQuery } from '../../data/hooks.ts'
import { isDisconnected } from '../../data/live.ts'
import { formatTime, plural } from '../../format.ts'
import { Charts } from './charts.tsx'
import { Events } from './events.tsx'
import { ClusterFigures, DemoPanel } from './figures.tsx'
import { Topology } from './topology.tsx'

function healthOf({ state, paused, nodes, machines, journal, warnings }: Overview): readonly [Tone, string] {
  if (isDisconnected.value) return ['neutral', 'State unknown']
  if (state !== 'up') return ['warn', state === 'starting' ? 'Starting' : 'Stopping']
  const serving = nodes.filter((node) => node.state === 'serving').length
  if (serving === 0) return ['bad', 'Unavailable: no node is serving']
  if (journal.problem !== null) return ['bad', 'The journal has a problem']
  if (paused) return ['warn', 'Paused']
  if (serving < nodes.length) return ['warn', `Degraded: ${serving} of ${nodes.length} nodes serving`]
  const drained = nodes.filter(({ draining }) => draining).length
  if (drained === serving) return ['bad', 'Unavailable: all nodes are drained']
  if (drained > 0) return ['warn', `Degraded: ${drained} of ${nodes.length} nodes drained`]
  if (machines.some((machine) => machine.state === 'away')) return ['warn', 'Degraded: a machine is unreachable']
  return warnings.some(({ id }) => id === 'one-vote' || id === 'quorum')
    ? ['warn', 'Serving, but the quorum is at risk']
    : ['good', 'Healthy']
}

const WireKey = (): VNode => (
  <ul class="wire-key" aria-hidden="true">
    {Object.entries({ active: 'In use', idle: 'Idle', broken: 'Unavailable' }).map(([state, label]) => (
      <li key={state}>
        <svg viewBox="0 0 18 4">
          <path class={`wire ${state}`} d="M0 2h18" />
        </svg>
        {label}
      </li>
    ))}
  </ul>
)

const Warnings = ({ warnings }: { readonly warnings: readonly Warning[] }): VNode => (
  <Card title="Warnings">
    <ul class="warnings">
      {warnings.map(({ id, title, detail, command }) => (
        <li key={id} class="tone-warn">
          <Icon name="warning" />
          <div>
            <h3>{title}</h3>
            <p class="muted">{detail}</p>
          </div>
          <Command text={command} />
        </li>
      ))}
    </ul>
  </Card>
)

export function OverviewPage({ cluster }: { readonly cluster: Overview }): VNode {
  const [seconds, setSeconds] = useState(cluster.demo === undefined ? 3600 : 300)
  const history = useQuery('history', { seconds })
  const [tone, health] = healthOf(cluster)
  // In the demo, these follow the topology, so that a node's Kill button does not move when the node fails.
  const critical = cluster.warnings
    .filter(({ severity }) => severity === 'critical')
    .map(({ id, title, detail, command }) => (
      <Notice key={id} tone="bad" title={title}>
        <p>{detail}</p>
        <Command text={command} />
      </Notice>
    ))
  const warnings = cluster.warnings.filter(({ severity }) => severity !== 'critical')
  const { nodes, machines, databases, clusterVersion, verification } = cluster
  const verified = verification ? ` Last verification at ${formatTime(verification.time)}: ${verification.result}.` : ''
  return (
    <>
      <PageHeader
        title="Overview"
        summary={`${plural(nodes.length, 'node')} on ${plural(machines.length, 'machine')}, with ${plural(databases.length, 'database')}. Cluster version ${clusterVersion.current}${clusterVersion.held ? ', held' : ''}.${verified}`}
      >
        {warnings.length > 0 && (
          <button type="button" onClick={() => document.querySelector<HTMLElement>('.warnings button')?.focus()}>
            <Badge icon="warning">{plural(warnings.length, 'warning')}</Badge>
          </button>
        )}
        <span role="status" aria-label="Cluster health">
          <Badge tone={tone} icon={toneIcons[tone]}>
            {health}
          </Badge>
        </span>
      </PageHeader>
      {cluster.demo === undefined && critical}
      {cluster.demo === undefined ? (
        <ClusterFigures cluster={cluster} />
      ) : (
        <DemoPanel demo={cluster.demo} cluster={cluster} />
      )}
      <Card title="Topology" actions={<WireKey />}>
        <Topology cluster={cluster} />
      </Card>
      {cluster.demo !== undefined && critical}
      <div class="overview-details">
        <section class="stack" aria-label="Metrics">
          <header class="section-header">
            <h2>Metrics</h2>
            <Segmented label="Period" options={periods} value={seconds} onChange={setSeconds} />
          </header>
          <Loaded from={history}>
            {(data) => <Charts history={data} events={cluster.events} nowMs={cluster.time} />}
          </Loaded>
        </section>
        <Events events={cluster.events} />
      </div>
      {warnings.length > 0 && <Warnings warnings={warnings} />}
    </>
  )
}
