/**
 * Copies the positions of sequences, which logical replication omits.
 *
 * @module
 */
import { quoteLiteral } from '../core/quote.ts'
import { batchesOf } from './connection.ts'
import { namesOf, type Move } from './plan.ts'
import { dumpedRelations } from './tables.ts'

const sequencesPerQuery = 100

export async function copySequences({ source, target, plan }: Move): Promise<void> {
  const names = await namesOf(
    source,
    `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c ${dumpedRelations} AND c.relkind = 'S'`,
    [plan.selection.excludedExtensions],
  )
  for (const batch of batchesOf(names, sequencesPerQuery)) {
    const positions = await source.query<{ name: string; last_value: string; is_called: boolean }>(
      batch
        .map((name) => `SELECT ${quoteLiteral(name)} AS name, last_value, is_called FROM ${name}`)
        .join(' UNION ALL '),
    )
    const calls = positions.map(
      ({ name, last_value: value, is_called: isCalled }) =>
        `SELECT setval(${quoteLiteral(name)}, '${value}', ${isCalled})`,
    )
    await target.use((client) => client.query(calls.join('; ')))
  }
}
