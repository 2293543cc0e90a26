/**
 * Encodes compensating changes as rows of `allwrite.past_row`. Each kind of change has a shape, which names the table
 * and the columns, and each staged row holds the values for its shape. The SQL function that executes the changes reads
 * them from that table (schema.sql).
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Relation } from '../../../wire/pgoutput/messages.ts'
import type { NetChanges, OldValue, CompensatingChange } from './net-changes.ts'

export interface Shape {
  readonly number: number
  readonly schema: string
  readonly table: string
  readonly kind: CompensatingChange['kind']
  /** The columns that identify the row. Their values come first in a staged row. */
  readonly keys: readonly string[]
  /** The columns whose old values follow the key. */
  readonly columns: readonly string[]
}

/** A shape's number, and the columns whose values its rows contain. */
interface Known {
  readonly number: number
  readonly columnIndexes: readonly number[]
  readonly isGiven: readonly boolean[]
}

/** The approximate size of one chunk of COPY data. */
const pieceBytes = 64 * 1024

/** Escapes a value as an array element inside a line of COPY's text format. */
const element = (value: OldValue): string => {
  if (value == null) return 'NULL'
  if (!/["\\\t\n\r]/.test(value)) return `"${value}"`
  const quoted = value.replaceAll(/["\\]/g, String.raw`\$&`)
  return `"${quoted.replaceAll('\\', '\\\\').replaceAll('\t', '\\t').replaceAll('\n', '\\n').replaceAll('\r', '\\r')}"`
}

export interface TableUndo {
  readonly relation: Relation
  readonly net: NetChanges
  /** The primary key's columns, or undefined if the table has none. */
  readonly keys: ReadonlySet<string> | undefined
  /** Stored generated columns. The server computes them, and compares the results with the staged values. */
  readonly generated: ReadonlySet<string>
}

/** Returns the COPY data for `allwrite.past_row`. `shapes` is complete only after `lines` has been consumed. */
export const stageCompensatingChanges = (
  request: string,
  tables: readonly TableUndo[],
): { readonly shapes: readonly Shape[]; readonly lines: AsyncIterable<Buffer> } => {
  const shapes: Shape[] = []

  /**
   * Returns a lookup of shapes by kind and columns. It tries the kind's last shape first, because most rows share it.
   */
  const shapesOf = ({ relation, keys }: TableUndo): ((undo: CompensatingChange) => Known) => {
    const { schema, name: table, columns } = relation
    const known = new Map<string, Known>()
    const last: Partial<Record<CompensatingChange['kind'], Known>> = {}
    const isKey = columns.map(({ name }) => keys?.has(name) === true)
    const isGiven = (undo: CompensatingChange, i: number): boolean =>
      undo.kind !== 'delete' && undo.old[i] !== undefined && !(undo.kind === 'update' && isKey[i])
    return (undo) => {
      const before = last[undo.kind]
      if (before?.isGiven.every((given, i) => given === isGiven(undo, i)) === true) return before
      const given = columns.map((_, i) => isGiven(undo, i))
      const id = `${undo.kind} ${given.join(' ')}`
      let one = known.get(id)
      if (one === undefined) {
        const keyColumns = undo.kind === 'insert' ? [] : columns.filter((_, i) => keys === undefined || isKey[i])
        const columnIndexes = given.flatMap((is, i) => (is ? i : []))
        const number = shapes.length
        const names = columnIndexes.map((i) => columns[i]!.name)
        one = { number, columnIndexes, isGiven: given }
        known.set(id, one)
        if (undo.kind !== 'update' || columnIndexes.length > 0)
          shapes.push({
            number,
            schema,
            table,
            kind: undo.kind,
            keys: keyColumns.map(({ name }) => name),
            columns: names,
          })
      }
      last[undo.kind] = one
      return one
    }
  }

  async function* lines(): AsyncGenerator<Buffer> {
    let piece = ''
    for (const table of tables) {
      const shapeOf = shapesOf(table)
      for (const undo of table.net.undo()) {
        const { number, columnIndexes } = shapeOf(undo)
        // The table has only key columns.
        if (undo.kind === 'update' && columnIndexes.length === 0) continue
        let values = ''
        if (undo.kind !== 'insert') for (const value of undo.key) values += `,${element(value)}`
        if (undo.kind !== 'delete')
          for (const columnIndex of columnIndexes) values += `,${element(undo.old[columnIndex])}`
        piece += `${request}\t${number}\t{${values.slice(1)}}\n`
        if (piece.length < pieceBytes) continue
        yield Buffer.from(piece, 'latin1')
        piece = ''
        await nextTurn()
      }
    }
    if (piece !== '') yield Buffer.from(piece, 'latin1')
  }
  return { shapes, lines: lines() }
}

/** Lines of `allwrite.past_row` for the keys that a history compares. @param keys each a JSON array of texts */
export async function* stageKeys(request: string, keys: Iterable<string>): AsyncGenerator<Buffer> {
  let piece = ''
  for (const key of keys) {
    piece += `${request}\t0\t{${(JSON.parse(key) as string[]).map(element).join(',')}}\n`
    if (piece.length < pieceBytes) continue
    yield Buffer.from(piece)
    piece = ''
    await nextTurn()
  }
  if (piece !== '') yield Buffer.from(piece)
}
