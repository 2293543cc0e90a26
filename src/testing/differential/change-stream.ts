/**
 * Compares the change data capture (CDC) stream of a node with that of the plain server.
 *
 * Transaction boundaries are ignored, because a node may merge remote transactions. The changes of one step are
 * compared in any order, because the order in which a statement visits rows differs between servers. Old values are
 * compared for the plain server's replica identity, because a node may use a wider one (docs/migrate.md).
 *
 * @module
 */
import { createHash } from 'node:crypto'
import type pg from 'pg'
import {
  MessageType,
  parseRelation,
  parseRowChange,
  parseTruncate,
  type Relation,
  type Value,
} from '../../wire/pgoutput/messages.ts'
import type { Replica } from './compare.ts'
import { describeDifference, Failure } from './failure.ts'
import { rowsOf } from './sessions.ts'

/** Creates the slot `feed`. The publication must exist. */
export const createSlot = async (client: pg.Client): Promise<void> => {
  await client.query(`SELECT pg_create_logical_replication_slot('feed', 'pgoutput')`)
}

export const dropSlot = async (client: pg.Client): Promise<void> => {
  await client.query(`SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'feed'`)
}

interface Change {
  readonly kind: string
  readonly relation: Relation
  readonly old?: readonly Value[] | undefined
  readonly new?: readonly Value[] | undefined
}

const readChanges = async (client: pg.Client): Promise<Change[]> => {
  // A slot returns only the WAL that has been flushed.
  await client.query(`SELECT pg_logical_emit_message(false, 'flush', '', true)`)
  // The text of a regclass value depends on the search path of the session that decodes it.
  await client.query(`SET search_path = ''`)
  const messages = await rowsOf(
    client,
    `SELECT encode(data, 'base64') FROM pg_logical_slot_get_binary_changes('feed', NULL, NULL, 'proto_version', '1', 'publication_names', 'feed')`,
  )
  await client.query('RESET search_path')
  const relations = new Map<number, Relation>()
  return messages.flatMap(([text = '']): Change[] => {
    const message = Buffer.from(text, 'base64')
    const [type] = message
    if (type === MessageType.relation) relations.set(message.readUInt32BE(1), parseRelation(message.subarray(5)))
    if (type === MessageType.truncate)
      return parseTruncate(message).relations.map((id) => ({ kind: 'truncate', relation: relations.get(id)! }))
    if (type !== MessageType.insert && type !== MessageType.update && type !== MessageType.delete) return []
    return [{ ...parseRowChange(message), relation: relations.get(message.readUInt32BE(1))! }]
  })
}

const shownBytesMax = 80

const show = (value: Value): string => {
  if (value === undefined) return 'unchanged'
  if (value === null) return 'null'
  return value.length > shownBytesMax
    ? `md5:${createHash('md5').update(value).digest('hex')}`
    : JSON.stringify(Buffer.from(value).toString())
}

/**
 * @param identity the columns whose old values are compared, as `table.column`
 * @param fills whether an unchanged TOAST value is taken from the old row, if that has it
 */
const describeChange = (
  { kind, relation: { name: table, columns }, old, new: row }: Change,
  identity: ReadonlySet<string>,
  fills: boolean,
): string => {
  const fields = (values: readonly Value[] | undefined, wanted: (name: string) => boolean): string =>
    values === undefined
      ? ''
      : columns.flatMap(({ name }, i) => (wanted(name) ? [`${name}=${show(values[i])}`] : [])).join(' ')
  // An UPDATE has no old row if its key is unchanged.
  const before = kind === 'update' ? (old ?? row) : old
  // If an UPDATE assigns a TOAST value to itself, only the origin node stores and sends it again.
  const after = row?.map((value, i) => (fills && value === undefined && old?.[i] !== null ? old?.[i] : value))
  return `${kind} ${table} (${fields(before, (name) => identity.has(`${table}.${name}`))}) (${fields(after, () => true)})`
}

/**
 * Consumes both slots, and returns the number of changes. The node must have applied every commit.
 * @throws Failure if the changes differ
 */
export const compareChanges = async (plain: pg.Client, consumer: Replica): Promise<number> => {
  const [expected, actual] = await Promise.all([readChanges(plain), readChanges(consumer.client)])
  const columnsOf = (isKey: boolean): string[] =>
    expected.flatMap(({ relation }) =>
      relation.columns.filter(({ key }) => key === isKey).map(({ name }) => `${relation.name}.${name}`),
    )
  // A step may change a table's identity, or give its name to another table.
  const identity = new Set(columnsOf(true))
  for (const column of columnsOf(false)) identity.delete(column)
  const unfilled = (changes: readonly Change[]) => new Set(changes.map((one) => describeChange(one, identity, false)))
  const describe = (changes: readonly Change[], others: ReadonlySet<string>): string[] =>
    changes.map((one) => describeChange(one, identity, !others.has(describeChange(one, identity, false))))
  const [wanted, found] = [describe(expected, unfilled(actual)), describe(actual, unfilled(expected))]
  const detail = describeDifference(wanted, found, consumer.name)
  if (detail === '') return expected.length
  const differIn = (part: (change: Change) => string): boolean =>
    describeDifference(expected.map(part), actual.map(part), '') !== ''
  if (differIn(({ kind }) => kind))
    throw new Failure(`CDC sends ${actual.length > expected.length ? 'more' : 'other'} changes`, detail)
  throw new Failure(
    differIn(({ relation }) => relation.name) ? 'CDC names other tables' : 'CDC sends other values',
    detail,
  )
}
