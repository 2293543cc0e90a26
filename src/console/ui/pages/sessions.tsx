/**
 * The sessions page: the client sessions of all nodes, the locks that they wait for, and controls that cancel a query or
 * terminate a session.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Overview, SessionRow, Sessions, SessionsRequest, SignalRequest } from '../../api.ts'
import { Badge, Empty, Notice, PageHeader, Stat } from '../components/basics.tsx'
import { Confirm, Dialog } from '../components/dialog.tsx'
import { Loaded, showToast } from '../components/feedback.tsx'
import { Icon } from '../components/icon.tsx'
import { Search, Segmented, Select } from '../components/inputs.tsx'
import { Pager, Table, type Column } from '../components/table.tsx'
import { command, isAdmin } from '../data/client.ts'
import { useQuery } from '../data/hooks.ts'
import { capitalize, formatCount, formatDuration, formatTime, plural, unknown } from '../format.ts'
import { explainWait } from './load/waits.ts'

const pageSize = 50

type Show = NonNullable<SessionsRequest['show']>

const showOptions: readonly (readonly [Show, string])[] = [
  ['all', 'All'],
  ['active', 'Not idle'],
  ['blocking', 'Blocking or blocked'],
]

/** The session whose dialog is open. Without a signal, the dialog only shows details. */
interface Selection {
  readonly row: SessionRow
  readonly signal?: SignalRequest['signal']
}

const describeBlocker = ({ pid, node }: SessionRow['blockedBy'][number]): string =>
  node === null ? String(pid) : `${pid} on ${node}`

function State({ row: { state, wait, isUnused } }: { readonly row: SessionRow }): VNode {
  const isInTransaction = state?.startsWith('idle in') === true
  return (
    <>
      <Badge tone={state === 'active' ? 'good' : isInTransaction ? 'warn' : 'neutral'}>
        {isUnused ? 'Idle in pool' : capitalize(state ?? 'unknown')}
      </Badge>
      {wait !== null && state === 'active' && (
        <small class="clip" title={explainWait(wait)}>
          {wait}
        </small>
      )}
    </>
  )
}

function Blocking({ row: { blocks, blockedBy } }: { readonly row: SessionRow }): VNode | null {
  const [first] = blockedBy
  if (blocks === 0 && first === undefined) return null
  return (
    <div class="badges">
      {blocks > 0 && (
        <Badge tone="bad" icon="lock">
          Blocks {plural(blocks, 'session')}
        </Badge>
      )}
      {first !== undefined && (
        <Badge tone="warn" icon="clock">
          Waits for {describeBlocker(first)}
          {blockedBy.length > 1 && ` and ${blockedBy.length - 1} more`}
        </Badge>
      )}
    </div>
  )
}

function columnsOf(nowMs: number, select: (selection: Selection) => void): Column<SessionRow>[] {
  const age = (since: number | null): string => (since === null ? unknown : formatDuration(nowMs - since))
  const actions: Column<SessionRow> = {
    title: 'Actions',
    kind: 'actions',
    cell: (row) =>
      !row.isUnused && (
        <div class="toolbar">
          {row.state === 'active' && (
            <button
              type="button"
              class="button small"
              aria-label={`Cancel the query of session ${row.pid}`}
              onClick={() => select({ row, signal: 'cancel' })}
            >
              Cancel
            </button>
          )}
          <button
            type="button"
            class="button small risky"
            aria-label={`Terminate session ${row.pid}`}
            onClick={() => select({ row, signal: 'terminate' })}
          >
            Terminate
          </button>
        </div>
      ),
  }
  return [
    {
      title: 'Session',
      cell: ({ pid, node }) => (
        <>
          <strong class="nowrap">{pid}</strong>
          <small>on {node}</small>
        </>
      ),
    },
    {
      title: 'Client',
      cell: ({ role, database, application }) => (
        <>
          <span class="clip">{application === '' ? (role ?? unknown) : application}</span>
          <small class="clip">
            {role}@{database}
          </small>
        </>
      ),
    },
    { title: 'Transaction', kind: 'number', cell: ({ transactionStart }) => age(transactionStart) },
    { title: 'State', kind: 'wide', cell: (row) => <State row={row} /> },
    {
      title: 'Query',
      kind: 'main',
      cell: (row) =>
        row.isUnused ? (
          <span class="faint">No client is using this connection</span>
        ) : (
          <>
            <button
              type="button"
              class={row.state === 'idle' ? 'query faint' : 'query'}
              onClick={() => select({ row })}
            >
              <code>{row.query === '' ? 'No query yet' : row.query}</code>
            </button>
            <Blocking row={row} />
          </>
        ),
    },
    ...(isAdmin() ? [actions] : []),
  ]
}

function SessionFacts({ row }: { readonly row: SessionRow }): VNode {
  const time = (ms: number | null): string | null => (ms === null ? null : formatTime(ms))
  const facts = {
    Role: row.role,
    Database: row.database,
    Application: row.application,
    Address: row.client,
    State: row.state,
    'Wait event': row.wait,
    'Waits for': row.blockedBy.map(describeBlocker).join(', '),
    Blocks: row.blocks === 0 ? null : plural(row.blocks, 'session'),
    Connected: time(row.backendStart),
    'Transaction began': time(row.transactionStart),
    'Query began': time(row.queryStart),
  }
  return (
    <>
      {row.query !== '' && <pre class="code-block">{row.query}</pre>}
      <dl class="facts">
        {Object.entries(facts).flatMap(([name, value]) =>
          value ? [<dt key={name}>{name}</dt>, <dd key={`${name} value`}>{value}</dd>] : [],
        )}
      </dl>
    </>
  )
}

const signalTexts = {
  cancel: {
    title: 'Cancel the query of',
    confirmLabel: 'Cancel query',
    effect: 'If this query is still running, it fails with an error. The session stays connected.',
    done: 'Cancelled the query of',
    missed: 'Nothing was cancelled, because that query had already finished',
  },
  terminate: {
    title: 'Terminate',
    confirmLabel: 'Terminate session',
    effect: 'The session is disconnected. Its open transaction is rolled back, and its locks are released.',
    done: 'Terminated',
    missed: 'Nothing was terminated, because that client had already left the connection',
  },
} as const

function SessionDialog({ row, signal, onClose }: Selection & { readonly onClose: () => void }): VNode {
  const name = `session ${row.pid} on ${row.node}`
  if (signal === undefined) {
    return (
      <Dialog title={capitalize(name)} isWide onClose={onClose}>
        <SessionFacts row={row} />
      </Dialog>
    )
  }
  const { title, confirmLabel, effect, done, missed } = signalTexts[signal]
  const send = async (): Promise<void> => {
    const { pid, backendStart, clientId, queryStart } = row
    const { signalled } = await command('sessions/signal', { signal, pid, backendStart, clientId, queryStart })
    if (signalled) showToast('good', `${done} ${name}`)
    else showToast('neutral', missed)
  }
  return (
    <Confirm title={`${title} ${name}?`} confirmLabel={confirmLabel} isDestructive onConfirm={send} onClose={onClose}>
      <p>{effect}</p>
      <SessionFacts row={row} />
    </Confirm>
  )
}

const Counts = ({ counts }: Pick<Sessions, 'counts'>): VNode => (
  <dl class="card stats">
    <Stat label="Sessions" value={formatCount(counts.all)} note="On all nodes" />
    <Stat label="Active" value={formatCount(counts.active)} note="Running a query or committing" />
    <Stat label="Idle in transaction" value={formatCount(counts.idleInTransaction)} note="May be holding locks" />
    <Stat
      label="Blocked"
      value={formatCount(counts.blocked)}
      tone={counts.blocked > 0 ? 'warn' : undefined}
      note="Waiting for a lock"
    />
  </dl>
)

export function SessionsPage({ cluster }: { readonly cluster: Overview }): VNode {
  const [filter, setFilter] = useState({ show: 'all' as Show, node: '', search: '' })
  const [page, setPage] = useState(0)
  const [isPaused, setPaused] = useState(false)
  const [selection, select] = useState<Selection | undefined>(undefined)
  const polled = useQuery(
    'sessions',
    { ...filter, offset: page * pageSize, limit: pageSize },
    isPaused ? null : undefined,
  )
  const change = (fields: Partial<typeof filter>): void => {
    setFilter({ ...filter, ...fields })
    setPage(0)
  }
  const close = (): void => {
    if (selection?.signal !== undefined) polled.reload()
    select(undefined)
  }
  const unreachable = cluster.nodes.filter(({ state }) => ['silent', 'hung', 'isolated'].includes(state))
  const nodeOptions = [['', 'All nodes'] as const, ...cluster.nodes.map(({ id }) => [id, id] as const)]
  return (
    <>
      <PageHeader title="Sessions" summary="The client sessions of all nodes. Sessions that block others come first.">
        <button type="button" class="button" onClick={() => setPaused(!isPaused)}>
          <Icon name={isPaused ? 'start' : 'paused'} />
          {isPaused ? 'Resume updates' : 'Pause updates'}
        </button>
      </PageHeader>
      {unreachable.length > 0 && (
        <Notice tone="warn" title="The list may be incomplete">
          <p>These nodes are not responding: {unreachable.map(({ id }) => id).join(', ')}.</p>
        </Notice>
      )}
      <Loaded from={polled}>
        {({ time, sessions, total, counts }) => (
          <>
            <Counts counts={counts} />
            <div class="card">
              <div class="card-header toolbar">
                <Search label="Search sessions" value={filter.search} onChange={(search) => change({ search })} />
                <Select label="Node" options={nodeOptions} value={filter.node} onChange={(node) => change({ node })} />
                <Segmented
                  label="Show"
                  options={showOptions}
                  value={filter.show}
                  onChange={(show) => change({ show })}
                />
              </div>
              {total > 0 && (
                <Table
                  label="Sessions"
                  columns={columnsOf(time, select)}
                  rows={sessions}
                  keyOf={({ node, pid }) => `${node} ${pid}`}
                  pageSize={pageSize}
                />
              )}
              {total === 0 && (
                <Empty icon="sessions" title={counts.all === 0 ? 'No sessions' : 'No session matches'}>
                  <p>{counts.all === 0 ? 'No client is connected to a node.' : 'Change the search or the filters.'}</p>
                </Empty>
              )}
              <Pager label="Sessions" page={page} pageSize={pageSize} total={total} onChange={setPage} />
            </div>
          </>
        )}
      </Loaded>
      {selection !== undefined && <SessionDialog {...selection} onClose={close} />}
    </>
  )
}
