/**
 * A sortable table that renders one page of rows at a time, so that thousands of rows stay responsive. On a narrow
 * screen, each row becomes a block of labelled values.
 *
 * @module
 */
import type { ComponentChildren, RefObject, VNode } from 'preact'
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks'
import { compareNames, formatCount } from '../format.ts'
import { Icon } from './icon.tsx'

export interface Column<Row> {
  readonly title: string
  readonly cell: (row: Row) => ComponentChildren
  /** Makes the column sortable. Numbers are first sorted in descending order, and text in ascending order. */
  readonly sortBy?: (row: Row) => string | number
  /** `main` takes the remaining width, `wide` gets a line of its own on a narrow screen, and `actions` holds buttons. */
  readonly kind?: 'main' | 'wide' | 'number' | 'actions'
}

interface Props<Row> {
  readonly label: string
  readonly columns: readonly Column<Row>[]
  /** In the order that applies until the user sorts by a column. */
  readonly rows: readonly Row[]
  readonly keyOf: (row: Row, index: number) => string | number
  readonly pageSize?: number
}

interface Order {
  readonly title: string
  readonly isDescending: boolean
}

function sortRows<Row>(rows: readonly Row[], sortBy: Column<Row>['sortBy'], isDescending: boolean): readonly Row[] {
  if (sortBy === undefined) return rows
  return rows.toSorted((left, right) => {
    const [a, b] = isDescending ? [sortBy(right), sortBy(left)] : [sortBy(left), sortBy(right)]
    return typeof a === 'number' && typeof b === 'number' ? a - b : compareNames(String(a), String(b))
  })
}

interface PagerProps {
  readonly label: string
  /** Counted from 0. */
  readonly page: number
  readonly pageSize: number
  readonly total: number
  readonly onChange: (page: number) => void
}

const lastPageOf = (total: number, pageSize: number): number => Math.max(Math.ceil(total / pageSize) - 1, 0)

/** The page controls below a table. Use it directly if the server returns one page at a time. */
export function Pager({ label, page, pageSize, total, onChange }: PagerProps): VNode | null {
  const lastPage = lastPageOf(total, pageSize)
  useEffect(() => {
    if (page > lastPage) onChange(lastPage)
  }, [page, lastPage])
  if (lastPage === 0) return null
  // The buttons use aria-disabled, because a disabled button would lose the keyboard focus.
  return (
    <nav class="pager" aria-label={`Pages of ${label}`}>
      <span>
        {formatCount(page * pageSize + 1)}–{formatCount(Math.min((page + 1) * pageSize, total))} of {formatCount(total)}
      </span>
      <button
        type="button"
        class="button square"
        aria-label="Previous page"
        aria-disabled={page === 0}
        onClick={() => onChange(Math.max(page - 1, 0))}
      >
        <Icon name="previous" />
      </button>
      <button
        type="button"
        class="button square"
        aria-label="Next page"
        aria-disabled={page >= lastPage}
        onClick={() => onChange(Math.min(page + 1, lastPage))}
      >
        <Icon name="next" />
      </button>
    </nav>
  )
}

/** The browser drops the focus if a refresh moves or removes its row. This returns it to its element, or else to the table. */
function useKeptFocus(): RefObject<HTMLTableElement | null> {
  const table = useRef<HTMLTableElement>(null)
  const { activeElement: focused } = document
  const hadFocus = table.current?.contains(focused) === true
  useLayoutEffect(() => {
    if (!hadFocus || document.activeElement !== document.body) return
    const target = focused instanceof HTMLElement && focused.isConnected ? focused : table.current
    target?.focus({ preventScroll: true })
  })
  return table
}

export function Table<Row>({ label, columns, rows, keyOf, pageSize = 50 }: Props<Row>): VNode {
  const [order, setOrder] = useState<Order | undefined>(undefined)
  const table = useKeptFocus()
  const [wantedPage, setPage] = useState(0)
  const sorted = useMemo(
    () => sortRows(rows, columns.find(({ title }) => title === order?.title)?.sortBy, order?.isDescending === true),
    [rows, order],
  )
  const page = Math.min(wantedPage, lastPageOf(rows.length, pageSize))
  const first = page * pageSize

  const header = ({ title, sortBy, kind }: Column<Row>): VNode => {
    const current = order?.title === title ? order : undefined
    const sort = (): void => {
      const isNumeric = rows[0] !== undefined && typeof sortBy?.(rows[0]) === 'number'
      setOrder({ title, isDescending: current === undefined ? isNumeric : !current.isDescending })
      setPage(0)
    }
    return (
      <th
        key={title}
        scope="col"
        class={kind}
        aria-sort={current && (current.isDescending ? 'descending' : 'ascending')}
      >
        {sortBy === undefined ? (
          <span class={kind === 'actions' ? 'visually-hidden' : undefined}>{title}</span>
        ) : (
          <button type="button" onClick={sort}>
            {title}
            {current && <Icon name={current.isDescending ? 'down' : 'up'} />}
          </button>
        )}
      </th>
    )
  }

  return (
    <>
      <div class="table-scroll">
        <table ref={table} class="table" aria-label={label} tabIndex={-1}>
          <thead>
            <tr>{columns.map(header)}</tr>
          </thead>
          <tbody>
            {sorted.slice(first, first + pageSize).map((row, index) => (
              <tr key={keyOf(row, first + index)}>
                {columns.map(({ title, cell, kind }) => (
                  <td key={title} class={kind} data-label={title}>
                    {cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <Pager label={label} page={page} pageSize={pageSize} total={rows.length} onChange={setPage} />
    </>
  )
}
