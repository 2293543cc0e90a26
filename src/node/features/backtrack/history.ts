/**
 * Reads the history of one row from the journal.
 *
 * The journal has keys as text, and equal keys can have different texts (1.0 and 1.00, or citext). Only the server can compare them. For
 * such types, {@link candidateKeys} lists the texts that occur, the session selects the equal ones, and {@link readRowHistory} looks for those.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Position } from '../../../core/ids.ts'
import type { Relation, Value } from '../../../wire/pgoutput/messages.ts'
import { traceTableNames } from './name-history.ts'
import { readCommittedChanges, sameValue, type JournaledChange, type Transaction } from '../../feature-api.ts'
import { linesMax, rowsMax, type Range, type Scanner } from './scans.ts'

/** A column of the primary key. */
export interface KeyColumn {
  readonly name: string
  /** The only text that the wanted value can have; null if its type allows several. */
  readonly text: string | null
}

/** The texts of a primary key's values, in the order of its {@link KeyColumn}s. */
export type KeyTexts = readonly string[]

/** One change of a row. Values are in text format, by column name. An unchanged TOASTed value is omitted. */
export interface RowVersion {
  readonly position: Position
  readonly ms: number | undefined
  readonly node: string
  readonly role: string | undefined
  readonly what: JournaledChange['kind']
  readonly before: Readonly<Record<string, string | null>> | undefined
  readonly after: Readonly<Record<string, string | null>> | undefined
}

const objectOf = (relation: Relation, values: readonly Value[]): Readonly<Record<string, string | null>> =>
  Object.fromEntries(
    relation.columns.flatMap(({ name }, i) => {
      const value = values[i]
      return value === undefined ? [] : [[name, value === null ? null : Buffer.from(value).toString('utf8')]]
    }),
  )

/** Returns the indexes of the key's columns in the relation, or undefined if one of them did not exist yet. */
const keyIndexes = ({ columns }: Relation, names: readonly string[]): readonly number[] | undefined => {
  const indexes = names.map((name) => columns.findIndex((column) => column.name === name))
  return indexes.includes(-1) ? undefined : indexes
}

/**
 * Visits each change of the table, under any name it has had. Passes the old and new keys that can equal the wanted
 * key.
 */
const readKeyedChanges = async (
  scanner: Scanner,
  range: Range,
  key: readonly KeyColumn[],
  visit: (keys: readonly KeyTexts[], transaction: Transaction, relation: Relation, change: JournaledChange) => void,
): Promise<void> => {
  const { spans, columnName } = await traceTableNames(scanner, range)
  const spansOf = ({ schema, name }: Relation) => spans.filter(({ table }) => table[0] === schema && table[1] === name)
  const exact = key.map(({ text }) => (text === null ? undefined : Buffer.from(text)))
  let statements = 0
  let current: { readonly relation: Relation; readonly indexes: readonly number[] | undefined } | undefined
  await readCommittedChanges(scanner, range.after, range.to, {
    wants: (relation) => spansOf(relation).length > 0,
    truncate: () => undefined,
    statement() {
      statements += 1
      current = undefined
    },
    change(transaction, relation, change) {
      if (current?.relation !== relation) {
        const isSameTable = spansOf(relation).some(({ first, last }) => first <= statements && statements <= last)
        const names = key.map(({ name }) => columnName(name, statements))
        current = { relation, indexes: isSameTable ? keyIndexes(relation, names) : undefined }
      }
      const { indexes } = current
      if (indexes === undefined) return
      const old = change.kind === 'insert' ? undefined : change.old
      const fresh = change.kind === 'delete' ? undefined : change.new
      const keys = [old, fresh].flatMap((row): KeyTexts[] => {
        // An old row omits the values that did not change.
        const values = indexes.map((i) => (row == null ? null : row[i] === undefined ? fresh?.[i] : row[i]))
        if (values.some((value, n) => value == null || (exact[n] !== undefined && !sameValue(value, exact[n]))))
          return []
        return [values.map((value) => Buffer.from(value ?? []).toString('utf8'))]
      })
      if (keys.length > 0) visit(keys, transaction, relation, change)
    },
  })
}

/** Returns the distinct keys in the range that can equal the wanted key, each as a JSON array. @throws AllwriteError too_large */
export const candidateKeys = async (
  scanner: Scanner,
  range: Range,
  key: readonly KeyColumn[],
): Promise<ReadonlySet<string>> => {
  const found = new Set<string>()
  await readKeyedChanges(scanner, range, key, (keys) => {
    for (const texts of keys) found.add(JSON.stringify(texts))
    if (found.size > rowsMax)
      throw new AllwriteError('too_large', `cannot compare more than ${rowsMax} keys for a row history`)
  })
  return found
}

/** Returns the newest {@link linesMax} versions of the row whose key has one of these texts, oldest first. */
export const readRowHistory = async (
  scanner: Scanner,
  range: Range,
  key: readonly KeyColumn[],
  spellings: readonly KeyTexts[],
): Promise<readonly RowVersion[]> => {
  const wanted = new Set(spellings.map((texts) => JSON.stringify(texts)))
  const versions: RowVersion[] = []
  await readKeyedChanges(scanner, range, key, (keys, { position, node, author }, relation, change) => {
    if (!keys.some((texts) => wanted.has(JSON.stringify(texts)))) return
    const old = change.kind === 'insert' ? undefined : change.old
    const fresh = change.kind === 'delete' ? undefined : change.new
    const replaced =
      fresh && old?.map((value, i) => (fresh[i] === undefined || sameValue(value, fresh[i]) ? undefined : value))
    versions.push({
      position,
      ms: author?.ms,
      node,
      role: author?.user,
      what: change.kind,
      before: old ? objectOf(relation, replaced ?? old) : undefined,
      after: fresh && objectOf(relation, fresh),
    })
    if (versions.length > linesMax) versions.shift()
  })
  return versions
}
