/**
 * Copies a table's initial data from the publisher. The copy is one certified transaction, which also records which of
 * the publisher's commits it includes.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../../core/errors.ts'
import { parseLsn } from '../../../core/ids.ts'
import { quoteIdentifier } from '../../../core/quote.ts'
import type { Relation } from '../../../wire/pgoutput/messages.ts'
import { asOrigin, assertCurrent, asReplica, RestartStream, type SubscriptionContext } from './apply.ts'
import { copyIn, postgresError, tableOf } from '../../feature-api.ts'
import { copySource, type TableName } from './publication.ts'
import type { Publisher } from './publisher.ts'
import { findTarget } from './target.ts'

/** The copy fails after losing this many conflicts with the cluster's own writes to the table. */
const losesMax = 5

/** Builds the minimal relation description for a copy, which needs no types and looks up no rows. */
const described = ([schema, name]: TableName, columns: readonly string[]): Relation => ({
  schema,
  name,
  identity: 'd',
  columns: columns.map((column) => ({ name: column, key: true, typeOid: 0, typeModifier: -1 })),
})

/** Clears the error of an earlier attempt, unless it ends with `unless`. */
export const forgetError = ({ transactions, facts }: SubscriptionContext, unless?: string): Promise<unknown> =>
  transactions.run(
    `UPDATE allwrite.subscription_progress SET error = NULL, error_at = NULL
      WHERE id = $1 AND error IS NOT NULL AND (pg_catalog.right(error, pg_catalog.length($2::text)) = $2) IS NOT TRUE`,
    [facts.id, unless],
  )

/**
 * Makes one attempt to copy the table. Returns undefined if it lost a conflict.
 * @throws RestartStream if another node has already copied the table
 */
const copyOnce = async (
  context: SubscriptionContext,
  publisher: Publisher,
  table: TableName,
): Promise<bigint | undefined> => {
  const { facts, client, transactions } = context
  await publisher.query('BEGIN TRANSACTION READ ONLY ISOLATION LEVEL REPEATABLE READ')
  const slot = `sync_${facts.id.replaceAll('-', '')}_${randomBytes(4).toString('hex')}`
  const [made] = await publisher.await(`CREATE_REPLICATION_SLOT "${slot}" TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')`)
  const lsn = made?.['consistent_point']
  if (lsn == null) throw new AllwriteError('protocol', 'publisher did not return the LSN of its snapshot')
  const { columns, sql } = await copySource(publisher, facts.publications, table)
  const { relation } = await findTarget(client, described(table, columns), facts, ['INSERT'])
  // An error in this table's rows may recur at the end of a long copy, so it stays until the copy has committed.
  const suffix = ` (while copying table "${table.join('.')}")`
  await forgetError(context, suffix)
  const attempt = transactions.attempt(async (inOpen) => {
    await inOpen((open) => assertCurrent(open, facts))
    await inOpen((open) => open.query(asReplica))
    const { rowCount } = await inOpen((open) =>
      open.query(
        `UPDATE allwrite.subscription_table SET lsn = $1 WHERE id = $2 AND schema_name = $3 AND table_name = $4 AND lsn IS NULL`,
        [lsn, facts.id, ...table],
      ),
    )
    if (rowCount !== 1) throw new RestartStream('another node has already copied the table')
    const into = `COPY ${tableOf(relation)} (${columns.map(quoteIdentifier).join(', ')}) FROM STDIN`
    await inOpen((open) => copyIn(open, into, publisher.copyOut(sql)))
    await inOpen((open) => open.query(asOrigin))
  })
  const { lost } = await attempt.catch((cause: unknown) => {
    if (cause instanceof RestartStream) throw cause
    const { message, sqlState, detail, hint } = postgresError(cause)
    throw new AllwriteError('postgres', message + suffix, { sqlState, cause, detail, hint })
  })
  if (lost) return undefined
  await forgetError(context)
  return parseLsn(lsn)
}

/**
 * Copies a table, and retries after conflicts.
 * @param connect opens another connection to the publisher
 * @returns the publisher's LSN from which commits are not included in the copy
 */
export const copyTable = async (
  context: SubscriptionContext,
  connect: () => Promise<Publisher>,
  table: TableName,
): Promise<bigint> => {
  for (let tries = 1; tries <= losesMax; tries++) {
    const publisher = await connect()
    try {
      const lsn = await copyOnce(context, publisher, table)
      if (lsn !== undefined) return lsn
    } finally {
      publisher.close()
    }
  }
  throw new AllwriteError(
    'conflict',
    `could not copy table "${table.join('.')}" because of conflicts with concurrent writes`,
    {
      hint: 'Stop writes to the table until the initial copy has finished.',
    },
  )
}
