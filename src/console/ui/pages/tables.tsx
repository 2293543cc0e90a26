/**
 * The tables page: the sizes of a database and of its largest tables.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Overview, TableSize } from '../../api.ts'
import { Empty, Meter, PageHeader } from '../components/basics.tsx'
import { Loaded } from '../components/feedback.tsx'
import { Search, Select } from '../components/inputs.tsx'
import { Table, type Column } from '../components/table.tsx'
import { useQuery } from '../data/hooks.ts'
import { formatBytes, formatCount, plural, unknown } from '../format.ts'

/** Each poll reads the size of every file of the database. */
const pollMs = 60_000

const totalOf = ({ tableBytes, indexBytes }: TableSize): number => tableBytes + indexBytes

const columnsOf = (databaseBytes: number): Column<TableSize>[] => [
  { title: 'Table', kind: 'main', sortBy: ({ name }) => name, cell: ({ name }) => <strong>{name}</strong> },
  {
    title: 'Rows (est.)',
    kind: 'number',
    sortBy: ({ rows }) => rows ?? -1,
    cell: ({ rows }) => (rows === null ? unknown : formatCount(rows)),
  },
  { title: 'Data', kind: 'number', sortBy: (row) => row.tableBytes, cell: (row) => formatBytes(row.tableBytes) },
  { title: 'Indexes', kind: 'number', sortBy: (row) => row.indexBytes, cell: (row) => formatBytes(row.indexBytes) },
  {
    title: 'Total',
    kind: 'number',
    sortBy: totalOf,
    cell: (row) => (
      <>
        {formatBytes(totalOf(row))}
        <Meter share={totalOf(row) / databaseBytes} />
      </>
    ),
  },
]

export function TablesPage({ cluster }: { readonly cluster: Overview }): VNode {
  const [database, setDatabase] = useState('postgres')
  const [search, setSearch] = useState('')
  const polled = useQuery('sizes', { database, search }, pollMs)
  return (
    <>
      <PageHeader title="Tables" summary="The disk space that tables use on one node. Every node has its own copy.">
        <Select
          label="Database"
          options={cluster.databases.map((name) => [name, name])}
          value={database}
          onChange={setDatabase}
        />
      </PageHeader>
      <Loaded from={polled}>
        {({ databaseBytes, tables, total }) => (
          <div class="card">
            <div class="card-header toolbar">
              <Search label="Search tables" value={search} onChange={setSearch} />
              <p>
                {total > tables.length && `The ${tables.length} largest of `}
                {plural(total, 'table')}. The database uses {formatBytes(databaseBytes)}.
              </p>
            </div>
            {total > 0 ? (
              <Table
                label="Table sizes"
                columns={columnsOf(databaseBytes)}
                rows={tables}
                keyOf={({ name }) => name}
                pageSize={25}
              />
            ) : (
              <Empty icon="database" title={search === '' ? 'No tables in this database' : 'No table matches'} />
            )}
          </div>
        )}
      </Loaded>
    </>
  )
}
