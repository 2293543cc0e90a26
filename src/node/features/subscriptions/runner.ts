/**
 * Runs one subscription on one node. The runner acquires the publisher's slot, copies the tables that have not been
 * copied yet, and applies committed transactions.
 *
 * Contract: the slot admits one node, and the others get 55006. The result is correct even if two nodes believe that
 * they have the slot. Each transaction advances the progress from its previous value, so certification commits only one
 * of two that start from the same LSN.
 *
 * Lifetime: runs until it is stopped or throws.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { parseLsn } from '../../../core/ids.ts'
import { quoteIdentifier, quoteLiteral, quoteString } from '../../../core/quote.ts'
import { MessageType } from '../../../wire/pgoutput/messages.ts'
import { postgresError } from '../../feature-api.ts'
import { assertCurrent, createApplier, createReplay, RestartStream, type SubscriptionContext } from './apply.ts'
import { copyTable, forgetError } from './copy-table.ts'
import { versionOf, type TableName } from './publication.ts'
import type { ChangeStream, Publisher } from './publisher.ts'

export interface RunnerOptions extends SubscriptionContext {
  /**
   * Opens a new connection to the publisher.
   * @param purpose shown in the application name on the publisher
   */
  readonly connect: (purpose: string) => Promise<Publisher>
  readonly signal: AbortSignal
}

/** An error in applying or copying rows. `disable_on_error` applies only to these errors. */
export class ApplyFailed extends Error {
  readonly why: AllwriteError
  constructor(why: AllwriteError) {
    super(why.message, { cause: why })
    this.why = why
  }
}

const aboutRows = async <T>(work: Promise<T>): Promise<T> => {
  try {
    return await work
  } catch (error) {
    const why = postgresError(error)
    if (error instanceof RestartStream || why.sqlState.startsWith('08')) throw error
    throw new ApplyFailed(why)
  }
}

/** PostgreSQL 15 does not support the `origin` option, so it is omitted there, as PostgreSQL's own subscriber does. */
const originSince = 160_000

const startCommand = async ({ facts }: RunnerOptions, slot: string, publisher: Publisher): Promise<string> => {
  const publications = quoteString(facts.publications.map(quoteIdentifier).join(','))
  const says = facts.origin !== 'any' && (await versionOf(publisher)) >= originSince
  const origin = says ? `, origin ${quoteString(facts.origin)}` : ''
  return `START_REPLICATION SLOT ${quoteIdentifier(slot)} LOGICAL 0/0 (proto_version '1', publication_names ${publications}${origin})`
}

const named = ([schema, name]: TableName): string => `${schema}.${name}`

/** Copies the tables that have not been copied yet, and returns the copy LSN of every table. */
const copyTables = async (options: RunnerOptions): Promise<Map<string, bigint>> => {
  const { client, facts, signal } = options
  const { rows } = await client.query<{ schema_name: string; table_name: string; lsn: string | null }>(
    'SELECT schema_name, table_name, lsn::text FROM allwrite.subscription_table WHERE id = $1 ORDER BY 1, 2',
    [facts.id],
  )
  const copied = new Map<string, bigint>()
  for (const { schema_name: schema, table_name: name, lsn } of rows) {
    if (signal.aborted) break
    const table: TableName = [schema, name]
    const at = lsn === null ? await aboutRows(copyTable(options, () => options.connect('copy'), table)) : parseLsn(lsn)
    copied.set(named(table), at)
  }
  return copied
}

/** Records this node as the subscription's runner, and returns the applied LSN. */
const register = async ({ transactions, node, facts }: RunnerOptions): Promise<bigint> => {
  await transactions.run(
    'UPDATE allwrite.subscription_progress SET node = $1 WHERE id = $2 AND node IS DISTINCT FROM $1',
    [node, facts.id],
  )
  const [row] = await transactions.run('SELECT lsn::text FROM allwrite.subscription_progress WHERE id = $1', [facts.id])
  if (row === undefined) throw new RestartStream('the subscription was dropped')
  return parseLsn(String(row['lsn']))
}

/** The waiting nodes try again and again. The publisher would log an error for each attempt to use the slot. */
const requireFreeSlot = async (publisher: Publisher, slot: string): Promise<void> => {
  const sql = `SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_name = ${quoteLiteral(slot)} AND active`
  // The role may lack the privilege to read the view.
  if ((await publisher.query(sql).catch(() => [])).length > 0)
    throw new AllwriteError('unavailable', `replication slot "${slot}" is active`, { sqlState: '55006' })
}

/** Returns the publisher's current WAL position. */
const writtenBy = async (publisher: Publisher): Promise<bigint> => {
  const [system] = await publisher.query('IDENTIFY_SYSTEM')
  return parseLsn(system?.['xlogpos'] ?? '0/0')
}

/**
 * Applies the stream until the runner is stopped.
 * @param written the LSN up to which an earlier error may recur
 */
const follow = async (options: RunnerOptions, stream: ChangeStream, written: bigint): Promise<void> => {
  // The previous runner may have committed changes that this node has not applied yet.
  await options.catchUp()
  await assertCurrent(options.client, options.facts)
  const start = await register(options)
  const copied = await copyTables(options)
  const replay = createReplay(stream)
  const applier = createApplier(options, replay, copied, start)
  let recovered = false
  while (!options.signal.aborted) {
    const item = await replay.next()
    if (item.kind === 'keepalive') {
      stream.confirm(item.lsn)
      if (recovered || item.lsn < written) continue
      await forgetError(options)
      recovered = true
    } else if (item.bytes[0] === MessageType.begin) stream.confirm(await aboutRows(applier.transaction(item.bytes)))
    else throw new AllwriteError('protocol', 'publisher sent a change outside a transaction')
  }
}

/**
 * Runs a subscription until the signal is aborted.
 * @throws AllwriteError, ApplyFailed, RestartStream
 */
export const runSubscription = async (options: RunnerOptions): Promise<void> => {
  const { slot } = options.facts
  if (slot === null) throw new AllwriteError('unavailable', 'the subscription has no slot')
  const publisher = await options.connect('subscription')
  const close = (): void => publisher.close()
  options.signal.addEventListener('abort', close)
  try {
    if (options.signal.aborted) return
    await requireFreeSlot(publisher, slot)
    const written = await writtenBy(publisher)
    await follow(options, await publisher.stream(await startCommand(options, slot, publisher)), written)
  } catch (error) {
    if (!options.signal.aborted) throw error
  } finally {
    options.signal.removeEventListener('abort', close)
    close()
  }
}
