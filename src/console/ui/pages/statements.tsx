/**
 * The statements page: `pg_stat_statements` summed over all nodes, or without it the sampled statements.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ApiError, StatementRow, StatementsRequest } from '../../api.ts'
import { Empty, Meter, Notice, PageHeader } from '../components/basics.tsx'
import { Dialog } from '../components/dialog.tsx'
import { Loaded } from '../components/feedback.tsx'
import { Search, Segmented } from '../components/inputs.tsx'
import { Pager, Table, type Column } from '../components/table.tsx'
import { useQuery } from '../data/hooks.ts'
import { capitalize, formatCount, formatDuration, formatPercent, unknown } from '../format.ts'
import { TopLoad } from './load/top.tsx'

const pageSize = 25
const pollMs = 5_000

type Sort = NonNullable<StatementsRequest['sort']>

const sortOptions: readonly (readonly [Sort, string])[] = [
  ['totalMs', 'Total time'],
  ['meanMs', 'Mean time'],
  ['calls', 'Calls'],
  ['rows', 'Rows'],
]

const columnsOf = (allMs: number, select: (row: StatementRow) => void): Column<StatementRow>[] => [
  {
    title: 'Statement',
    kind: 'main',
    cell: (row) => (
      <>
        <button type="button" class="query" onClick={() => select(row)}>
          <code>{row.query}</code>
        </button>
        <small>
          {row.role === ''
            ? `All write transactions in ${row.database}, including autocommit and the wait for the journal`
            : `${row.role}@${row.database}`}
        </small>
      </>
    ),
  },
  {
    title: 'Total time',
    kind: 'number',
    cell: ({ totalMs }) => (
      <>
        {formatDuration(totalMs)} <span class="faint">{formatPercent(totalMs, allMs)}</span>
        <Meter share={allMs > 0 ? totalMs / allMs : 0} />
      </>
    ),
  },
  { title: 'Calls', kind: 'number', cell: ({ calls }) => formatCount(calls) },
  { title: 'Mean', kind: 'number', cell: ({ meanMs }) => formatDuration(meanMs) },
  { title: 'Max', kind: 'number', cell: ({ maxMs }) => formatDuration(maxMs) },
  { title: 'Rows', kind: 'number', cell: ({ rows }) => formatCount(rows) },
  {
    title: 'Cache hits',
    kind: 'number',
    cell: ({ cacheHitRatio }) => (cacheHitRatio === null ? unknown : formatPercent(cacheHitRatio, 1)),
  },
]

const StatementDialog = ({ row, onClose }: { readonly row: StatementRow; readonly onClose: () => void }): VNode => (
  <Dialog title="Statement" isWide onClose={onClose}>
    <pre class="code-block">{row.query}</pre>
    <h3>Calls by node</h3>
    <dl class="facts">
      {row.callsByNode.flatMap(({ node, calls }) => [
        <dt key={node}>{node}</dt>,
        <dd key={`${node} calls`}>
          {formatCount(calls)}
          <Meter share={calls / Math.max(row.calls, 1)} />
        </dd>,
      ])}
    </dl>
  </Dialog>
)

/** Ranks the statements by their load, which needs no extension. */
function SampledStatements({ reason }: { readonly reason: ApiError }): VNode {
  const polled = useQuery('load', { seconds: 3600 }, pollMs)
  const [selected, select] = useState<string | undefined>(undefined)
  return (
    <>
      <Loaded from={polled}>
        {(load) =>
          load.average > 0 ? (
            <TopLoad
              load={load}
              dimension="statement"
              note="By average active sessions in the last hour"
              pageSize={pageSize}
              onSelect={select}
            />
          ) : (
            <div class="card">
              <Empty icon="statements" title="No statement was sampled in the last hour" />
            </div>
          )
        }
      </Loaded>
      <Notice tone="neutral" title="Call counts and exact times need pg_stat_statements">
        <p>
          {capitalize(reason.message)}. {reason.hint}
        </p>
      </Notice>
      {selected !== undefined && (
        <Dialog title="Statement" isWide onClose={() => select(undefined)}>
          <pre class="code-block">{selected}</pre>
        </Dialog>
      )}
    </>
  )
}

export function StatementsPage(): VNode {
  const [filter, setFilter] = useState({ sort: 'totalMs' as Sort, search: '' })
  const [page, setPage] = useState(0)
  const [selected, select] = useState<StatementRow | undefined>(undefined)
  const polled = useQuery('statements', { ...filter, offset: page * pageSize, limit: pageSize }, pollMs)
  const change = (fields: Partial<typeof filter>): void => {
    setFilter({ ...filter, ...fields })
    setPage(0)
  }
  return (
    <>
      <PageHeader title="Statements" summary="The statements that take the most time, on all nodes." />
      <Loaded from={polled}>
        {({ unavailable, statements, total, totalMs }) =>
          unavailable !== null ? (
            <SampledStatements reason={unavailable} />
          ) : (
            <>
              <div class="card">
                <div class="card-header toolbar">
                  <Search label="Search statements" value={filter.search} onChange={(search) => change({ search })} />
                  <Segmented
                    label="Sort by"
                    options={sortOptions}
                    value={filter.sort}
                    onChange={(sort) => change({ sort })}
                  />
                </div>
                {total > 0 && (
                  <Table
                    label="Statements"
                    columns={columnsOf(totalMs, select)}
                    rows={statements}
                    keyOf={(_, index) => index}
                  />
                )}
                {total === 0 && (
                  <Empty icon="statements" title={filter.search === '' ? 'No statements yet' : 'No statement matches'}>
                    <p>
                      {filter.search === ''
                        ? 'Statements appear here after clients have run them.'
                        : 'Change the search.'}
                    </p>
                  </Empty>
                )}
                <Pager label="Statements" page={page} pageSize={pageSize} total={total} onChange={setPage} />
              </div>
            </>
          )
        }
      </Loaded>
      {selected !== undefined && <StatementDialog row={selected} onClose={() => select(undefined)} />}
    </>
  )
}
