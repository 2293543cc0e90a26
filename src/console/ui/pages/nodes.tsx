/**
 * The nodes page: drain, restart, start and add nodes after a confirmation, and follow the progress.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { NodeActionRequest, NodeInfo, Operation, Overview } from '../../api.ts'
import { Badge, Card, Empty, Notice, PageHeader } from '../components/basics.tsx'
import { Confirm } from '../components/dialog.tsx'
import { ErrorNotice } from '../components/feedback.tsx'
import { Icon } from '../components/icon.tsx'
import { Field, Select } from '../components/inputs.tsx'
import { describeOperation, startNodeAction } from '../components/node-actions.ts'
import { isReporting, NodeStateBadge } from '../components/node-state.tsx'
import { Table, type Column } from '../components/table.tsx'
import { isAdmin } from '../data/client.ts'
import { capitalize, formatBytes, formatCount, formatDuration, formatRate, formatTime, unknown } from '../format.ts'
import { ConnectionStrings, Machines } from './machines.tsx'

type Action = Exclude<NodeActionRequest['action'], 'kill'>
type Request = { readonly action: Exclude<Action, 'add'>; readonly node: string } | { readonly action: 'add' }

const effects: Readonly<Record<Action, string>> = {
  drain:
    'New sessions go to other nodes, and pooled sessions move when their transaction ends. Clients of the node’s own port and of the pinned endpoint are disconnected, and so are sessions that cannot move. The node keeps applying the journal.',
  undrain: 'The node accepts new sessions again.',
  restart:
    'The node is drained, restarted, and returned to service when it has caught up. Pooled sessions continue on other nodes; direct connections to the node are closed.',
  start: 'The node applies the journal entries that it missed, and then accepts sessions.',
  'write-node':
    'The cluster endpoint moves the sessions of all databases in this region to the node. It first waits up to a minute for long transactions, and for sessions that cannot move.',
  add: 'The new node copies the data of a running node and catches up with the journal. The cluster keeps serving meanwhile.',
}

interface Props {
  readonly cluster: Overview
}

function ConfirmAction({
  cluster,
  request,
  onClose,
}: Props & { readonly request: Request; readonly onClose: () => void }): VNode {
  const machines = cluster.machines.filter(({ state }) => state === 'up')
  const [machine, setMachine] = useState(machines.find(({ isLocal }) => isLocal)?.id ?? '')
  const label = request.action === 'add' ? 'Add a node' : describeOperation(request)
  const isLastServing =
    (request.action === 'drain' || request.action === 'restart') &&
    !cluster.nodes.some(({ id, state, draining }) => id !== request.node && state === 'serving' && !draining)
  const isLastDrain = isLastServing && request.action === 'drain'
  const start = (): Promise<void> =>
    startNodeAction(request.action === 'add' && machines.length > 1 ? { ...request, machine } : request)
  return (
    <Confirm
      title={`${label}?`}
      confirmLabel={label}
      isDestructive={isLastServing}
      isDisabled={isLastDrain}
      onConfirm={start}
      onClose={onClose}
    >
      <p>{effects[request.action]}</p>
      {isLastServing && (
        <Notice tone="warn" title="No other node is accepting sessions">
          <p>
            {isLastDrain
              ? 'Undrain or start another node first.'
              : 'Clients will have to wait for this node, or will get errors.'}
          </p>
        </Notice>
      )}
      {request.action === 'add' && machines.length > 1 && (
        <Field label="Machine">
          <Select
            label="Machine"
            options={machines.map(({ id, address }) => [id, `${id} (${address})`])}
            value={machine}
            onChange={setMachine}
          />
        </Field>
      )}
    </Confirm>
  )
}

function columnsOf({ machines }: Overview, ask: (request: Request) => void): Column<NodeInfo>[] {
  const figure = (
    title: string,
    value: (node: NodeInfo) => number,
    format: (node: NodeInfo) => string,
  ): Column<NodeInfo> => ({
    title,
    kind: 'number',
    sortBy: value,
    cell: (node) => (isReporting(node) ? format(node) : unknown),
  })
  const button = (action: Exclude<Action, 'add'>, node: string): VNode => (
    <button
      type="button"
      class="button small"
      aria-label={describeOperation({ action, node })}
      onClick={() => ask({ action, node })}
    >
      {action === 'write-node' ? 'Send writes' : capitalize(action)}
    </button>
  )
  const actions: Column<NodeInfo> = {
    title: 'Actions',
    kind: 'actions',
    cell: ({ id, state, stopped, draining }) => (
      <div class="toolbar">
        {state === 'serving' && !draining && button('write-node', id)}
        {!stopped && button(draining ? 'undrain' : 'drain', id)}
        {button(stopped ? 'start' : 'restart', id)}
      </div>
    ),
  }
  return [
    {
      title: 'Node',
      kind: 'main',
      sortBy: ({ id }) => id,
      cell: (node) => (
        <>
          <span class="badges">
            <strong class="node-id">{node.id}</strong>
            <NodeStateBadge node={node} />
            {node.isWriter && <Badge>Pinned writer</Badge>}
          </span>
          {node.writesOf.length > 0 && <small>Write node of {node.writesOf.join(', ')}</small>}
          {node.note !== null && <small>{node.note}</small>}
        </>
      ),
    },
    {
      title: 'Machine',
      sortBy: ({ machine }) => machine,
      cell: ({ machine }) => (
        <>
          {machine} <span class="faint">{machines.find(({ id }) => id === machine)?.zone}</span>
        </>
      ),
    },
    { title: 'Address', kind: 'wide', cell: ({ address }) => <code class="muted">{address}</code> },
    figure(
      'Commits/s',
      (node) => node.commitsPerSecond,
      (node) => formatRate(node.commitsPerSecond),
    ),
    figure(
      'Sessions',
      (node) => node.sessions,
      (node) => formatCount(node.sessions),
    ),
    figure(
      'Lag',
      (node) => node.lag,
      ({ lag, lagBytes }) => formatCount(lag) + (lagBytes >= 2 ** 20 ? ` (${formatBytes(lagBytes)})` : ''),
    ),
    figure(
      'Position',
      (node) => node.position,
      (node) => formatCount(node.position),
    ),
    ...(isAdmin() ? [actions] : []),
  ]
}

const operationBadges: Readonly<Record<Operation['state'], VNode>> = {
  running: (
    <Badge tone="accent" icon="busy">
      Running
    </Badge>
  ),
  done: (
    <Badge tone="good" icon="ok">
      Done
    </Badge>
  ),
  failed: (
    <Badge tone="bad" icon="failed">
      Failed
    </Badge>
  ),
}

function OperationItem({ operation, nowMs }: { readonly operation: Operation; readonly nowMs: number }): VNode {
  const { state, startedAt, endedAt, progress, error } = operation
  return (
    <li class="stack" aria-label={describeOperation(operation)}>
      <header class="toolbar">
        <h3>{describeOperation(operation)}</h3>
        {operationBadges[state]}
        <span class="faint nowrap">
          {formatTime(startedAt)} · {formatDuration((endedAt ?? nowMs) - startedAt)}
        </span>
      </header>
      {progress.length > 0 && (
        <ol class="progress" aria-live="polite">
          {progress.map((line, index) => (
            <li key={index}>{line}</li>
          ))}
        </ol>
      )}
      <ErrorNotice error={error ?? undefined} />
    </li>
  )
}

export function NodesPage({ cluster }: Props): VNode {
  const [request, ask] = useState<Request | undefined>(undefined)
  const running = cluster.operations.filter(({ state }) => state === 'running')
  return (
    <>
      <PageHeader title="Nodes" summary="Every node has a full copy of the data, and accepts reads and writes.">
        {isAdmin() && (
          <button type="button" class="button primary" onClick={() => ask({ action: 'add' })}>
            <Icon name="add" />
            Add node
          </button>
        )}
      </PageHeader>
      {running.map((operation) => (
        <Notice key={operation.id} tone="accent" icon="busy" title={`${describeOperation(operation)}: in progress`}>
          <p>{operation.progress.at(-1)}</p>
        </Notice>
      ))}
      <div class="card">
        <Table label="Nodes" columns={columnsOf(cluster, ask)} rows={cluster.nodes} keyOf={({ id }) => id} />
      </div>
      <Machines cluster={cluster} />
      <ConnectionStrings cluster={cluster} />
      <Card title="Operations" note="Started from this machine’s console">
        {cluster.operations.length === 0 ? (
          <Empty icon="restart" title="No operations yet">
            <p>
              {isAdmin()
                ? 'When you drain, restart or add a node, its progress appears here.'
                : 'Only superusers can drain, restart or add nodes.'}
            </p>
          </Empty>
        ) : (
          <ul class="operations">
            {cluster.operations.map((operation) => (
              <OperationItem key={operation.id} operation={operation} nowMs={cluster.time} />
            ))}
          </ul>
        )}
      </Card>
      {request !== undefined && <ConfirmAction cluster={cluster} request={request} onClose={() => ask(undefined)} />}
    </>
  )
}
