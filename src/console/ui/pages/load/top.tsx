/**
 * A table of the wait events, statements, roles, databases or nodes that have the most load.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { Load, LoadDimension, LoadItem } from '../../../api.ts'
import { Card, Meter } from '../../components/basics.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { formatPercent, formatRate } from '../../format.ts'
import { explainWait } from './waits.ts'

export const dimensionNames: Readonly<Record<LoadDimension, string>> = {
  wait: 'Wait event',
  statement: 'Statement',
  role: 'Role',
  database: 'Database',
  node: 'Node',
}

interface Props {
  readonly load: Load
  readonly dimension: LoadDimension
  readonly note?: string
  readonly pageSize?: number
  readonly onSelect: (name: string) => void
}

const Waits = ({ item }: { readonly item: LoadItem }): VNode => (
  <small class="load-waits">
    {item.waits.map(({ name, load }) => (
      <span key={name}>
        {name || 'Unknown'} {formatPercent(load, item.load)}
      </span>
    ))}
  </small>
)

export function TopLoad({ load: { top, average }, dimension, note, pageSize = 8, onSelect }: Props): VNode {
  const title = `Top ${dimensionNames[dimension].toLowerCase()}s`
  const isSql = dimension === 'statement'
  const columns: Column<LoadItem>[] = [
    {
      title: dimensionNames[dimension],
      kind: 'main',
      cell: (item) => (
        <>
          {item.name === '' ? (
            <span class="muted">Other or unknown</span>
          ) : (
            <button type="button" class={isSql ? 'query' : 'load-name'} onClick={() => onSelect(item.name)}>
              {isSql ? <code>{item.name}</code> : item.name}
            </button>
          )}
          {dimension === 'wait' ? <small>{explainWait(item.name)}</small> : <Waits item={item} />}
        </>
      ),
    },
    {
      title: 'Load',
      kind: 'number',
      cell: ({ load }) => (
        <>
          <strong>{formatRate(load)}</strong> <span class="faint">({formatPercent(load, average)})</span>
          <Meter share={load / average} />
        </>
      ),
    },
  ]
  return (
    <Card title={title} note={note}>
      <div class="load-top">
        {' '}
        <Table label={title} columns={columns} rows={top[dimension]} keyOf={({ name }) => name} pageSize={pageSize} />
      </div>
    </Card>
  )
}
