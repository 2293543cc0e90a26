/**
 * The conflicts page: which tables and nodes conflict, how many conflicts reached clients, and what to do about them.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useMemo, useState } from 'preact/hooks'
import type { Conflicts, NodePairConflicts, Overview, RecentConflict, TableConflicts } from '../../api.ts'
import { Badge, Card, Empty, Meter, Notice, PageHeader, Stat } from '../components/basics.tsx'
import { Chart, type Series } from '../components/chart.tsx'
import { Loaded } from '../components/feedback.tsx'
import { periods, Segmented } from '../components/inputs.tsx'
import { Table, type Column } from '../components/table.tsx'
import { isAdmin } from '../data/client.ts'
import { useQuery } from '../data/hooks.ts'
import { formatCount, formatDuration, formatPercent, formatRate, formatTime, plural, unknown } from '../format.ts'

/** A chart shows this many series, and one more for the sum of the rest. */
const seriesMax = 4
/** A shorter history is drawn at the right of a chart with this many bars. */
const stepsMin = 20

const notTables = new Map(Object.entries({ '': 'Unknown table', schema: 'Schema changes', other: 'Other tables' }))
const tableName = ({ table }: { readonly table: string }): string => notTables.get(table) ?? table
const pairName = ({ loser, winner }: Pick<NodePairConflicts, 'loser' | 'winner'>): string =>
  `${loser} lost to ${winner ?? 'another node'}`
const reasonNames: Readonly<Record<string, string>> = {
  certification: 'Certification',
  brute_force: 'Brute-force abort',
  too_old: 'Too old to certify',
}
const reasonMeanings = {
  certification: 'At COMMIT, the transaction was found to overlap with an earlier commit from another node.',
  brute_force: 'The transaction held a lock that a commit from another node needed, so its node rolled it back.',
  too_old: 'The transaction stayed open for so long that it could no longer be checked for conflicts.',
}
const reasonName = (reason: string): string => reasonNames[reason] ?? reason

function topSeries(all: readonly Series[], totals: readonly number[]): Series[] {
  const top = all.slice(0, seriesMax)
  const rest = totals.map((total, step) => top.reduce((left, { values }) => left - (values[step] ?? 0), total))
  return all.length > seriesMax ? [...top, { label: 'Others', values: rest }] : top
}

function ConflictCharts({ conflicts }: { readonly conflicts: Conflicts }): VNode {
  return useMemo(() => {
    const { time, stepMs, tables, pairs, series } = conflicts
    const toMs = (time.at(-1) ?? 0) + stepMs
    const shared = {
      times: time,
      fromMs: Math.min(time[0] ?? 0, toMs - stepsMin * stepMs),
      toMs,
      format: formatRate,
      isBars: true,
    }
    const byTable = tables.map((table) => ({ label: tableName(table), values: table.series }))
    const byPair = pairs.map((pair) => ({ label: pairName(pair), values: pair.series }))
    return (
      <div class="columns">
        <Chart {...shared} title={`By table, per ${formatDuration(stepMs)}`} series={topSeries(byTable, series)} />
        <Chart {...shared} title={`By node pair, per ${formatDuration(stepMs)}`} series={topSeries(byPair, series)} />
      </div>
    )
  }, [conflicts])
}

const countColumn = <Row extends { readonly count: number }>(total: number): Column<Row> => ({
  title: 'Conflicts',
  kind: 'number',
  sortBy: ({ count }) => count,
  cell: ({ count }) => (
    <>
      {formatCount(count)}
      <Meter share={count / total} />
    </>
  ),
})

const tableColumns = (total: number): Column<TableConflicts>[] => [
  {
    title: 'Table and advice',
    kind: 'main',
    sortBy: tableName,
    cell: (row) => (
      <>
        <strong>{tableName(row)}</strong> <span class="faint">in {row.database}</span>
        <p class="muted">{row.advice}</p>
      </>
    ),
  },
  {
    title: 'Reasons',
    cell: ({ reasons }) =>
      reasons.map(({ reason, count }) => (
        <div key={reason}>
          {reasonName(reason)} <span class="faint">{formatCount(count)}</span>
        </div>
      )),
  },
  {
    title: 'Affinity node',
    sortBy: ({ affinityNode }) => affinityNode ?? '',
    cell: ({ affinityNode }) =>
      affinityNode === null ? (
        <span class="faint">None</span>
      ) : (
        <Badge tone="accent" icon="database">
          {affinityNode}
        </Badge>
      ),
  },
  countColumn(total),
]

const pairColumns = (total: number): Column<NodePairConflicts>[] => [
  { title: 'Aborted on', sortBy: ({ loser }) => loser, cell: ({ loser }) => loser },
  { title: 'Committed on', sortBy: ({ winner }) => winner ?? '', cell: ({ winner }) => winner ?? unknown },
  countColumn(total),
]

const recentColumns: readonly Column<RecentConflict>[] = [
  { title: 'Time', cell: ({ time }) => <span class="nowrap">{formatTime(time)}</span> },
  {
    title: 'Table and key',
    kind: 'main',
    cell: (row) => (
      <>
        {tableName(row)} {row.key !== null && <code class="muted">{row.key}</code>}
      </>
    ),
  },
  { title: 'Reason', cell: ({ reason }) => reasonName(reason) },
  { title: 'Nodes', cell: pairName },
]

function Details({ conflicts }: { readonly conflicts: Conflicts }): VNode {
  const { total, tables, tableCount, pairs, recent } = conflicts
  return (
    <>
      <ConflictCharts conflicts={conflicts} />
      <Card
        title="Tables"
        note={
          tableCount > tables.length
            ? `The ${tables.length} with the most conflicts`
            : 'The writers of a contended table are routed to its affinity node'
        }
      >
        <Table
          label="Conflicts by table"
          columns={tableColumns(total)}
          rows={tables}
          keyOf={({ database, table }) => `${database}\0${table}`}
          pageSize={10}
        />
      </Card>
      <Notice tone="neutral" title="Reasons">
        {Object.entries(reasonMeanings).map(([reason, meaning]) => (
          <p key={reason}>
            <b>{reasonName(reason)}:</b> {meaning}
          </p>
        ))}
      </Notice>
      <div class="columns wide-first">
        <Card title="Recent keys" note={isAdmin() ? 'A sample, newest first' : 'Only superusers see key values'}>
          <Table
            label="Recent conflicts"
            columns={recentColumns}
            rows={recent}
            keyOf={(_, index) => index}
            pageSize={10}
          />
        </Card>
        <Card title="Node pairs">
          <Table
            label="Conflicts by node pair"
            columns={pairColumns(total)}
            rows={pairs}
            keyOf={pairName}
            pageSize={8}
          />
        </Card>
      </div>
    </>
  )
}

export function ConflictsPage({ cluster }: { readonly cluster: Overview }): VNode {
  const [seconds, setSeconds] = useState(cluster.demo === undefined ? 3600 : 300)
  const polled = useQuery('conflicts', { seconds })
  return (
    <>
      <PageHeader
        title="Conflicts"
        summary="If transactions on different nodes change the same row, the first to commit wins."
      >
        <Segmented label="Period" options={periods} value={seconds} onChange={setSeconds} />
      </PageHeader>
      <Loaded from={polled}>
        {(conflicts) => {
          const { total, retried, commits, tables, tableCount } = conflicts
          const share = (count: number): string =>
            total === 0 ? 'No conflicts' : `${formatPercent(count, total)} of conflicts`
          return (
            <>
              <dl class="card stats">
                <Stat
                  label="Conflicts"
                  value={formatCount(total)}
                  note={tableCount === 0 ? 'In this period' : `In ${plural(tableCount, 'table')}`}
                />
                <Stat label="Retried transparently" value={formatCount(retried)} note={share(retried)} />
                <Stat
                  label="Conflict rate"
                  value={formatPercent(total, total + commits)}
                  note={plural(commits, 'commit')}
                />
                <Stat
                  label="Routed tables"
                  value={formatCount(tables.filter(({ affinityNode }) => affinityNode !== null).length)}
                  note="With an affinity node"
                />
              </dl>
              {total > 0 ? (
                <Details conflicts={conflicts} />
              ) : (
                <div class="card">
                  <Empty icon="conflicts" title="No conflicts in this period">
                    <p>When a transaction loses a conflict, this page shows its table, its key and the two nodes.</p>
                  </Empty>
                </div>
              )}
            </>
          )
        }}
      </Loaded>
    </>
  )
}
