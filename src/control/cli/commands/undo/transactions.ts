/**
 * `allwrite transactions` searches the backtrack window, to find a transaction to undo.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { AllwriteError } from '../../../../core/errors.ts'
import { database } from '../../../config/options.ts'
import { fieldsOf } from '../../../json.ts'
import { withNode } from '../../node-client.ts'
import { checkedOption, dataOption, examples } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'
import { parseTarget, sums } from '../backtrack.ts'

interface Listed {
  readonly id: string
  readonly time: string | null
  readonly node: string
  readonly role: string | null
  readonly kinds: readonly string[]
  readonly tables: readonly Readonly<Record<string, unknown>>[]
  readonly ddl: string | null
}

const limitDefault = 50
const listSql =
  'SELECT pg_catalog.to_json(t) AS listed FROM allwrite.find_transactions($1, $2, $3::regclass, $4, $5, $6, $7) t'

function parseLimit(text: string): number {
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text)
  throw new AllwriteError('configuration', 'Expected a positive whole number.')
}

export function addTransactions(program: Command): void {
  const kinds = ['insert', 'update', 'delete', 'truncate', 'ddl']
  program
    .command('transactions')
    .description('list the transactions in the backtrack window, to find one to undo')
    .addOption(
      checkedOption(
        '--since <moment>',
        'earliest time or journal position, such as "5m ago" or 14:30',
        undefined,
        parseTarget,
      ),
    )
    .addOption(checkedOption('--until <moment>', 'latest time or journal position', undefined, parseTarget))
    .option('--table <name>', 'list only transactions that changed this table or its partitions')
    .option('--role <name>', 'list only transactions of this login role')
    .addOption(new Option('--kind <kind>', 'list only transactions with this kind of change').choices(kinds))
    .addOption(
      new Option('--sort <order>', 'order of the list').choices(['newest', 'oldest', 'largest']).default('newest'),
    )
    .addOption(
      checkedOption('--limit <n>', 'maximum number of transactions', undefined, parseLimit).default(limitDefault),
    )
    .option('--json', 'print the list as JSON')
    .option('--database <name>', 'database to search', database)
    .addOption(dataOption())
    .addHelpText('after', examples("allwrite transactions --since '1 hour ago' --table items --sort largest"))
    .action(async (options: unknown) => {
      const { since, until, table, role, kind, sort, limit, json, data, database } = fieldsOf(options)
      const { rows } = await withNode(String(data), String(database), (client) =>
        client.query<{ listed: Listed }>(listSql, [since, until, table, role, kind, sort, limit]),
      )
      const found = rows.map(({ listed }) => listed)
      const text = json === true ? JSON.stringify(found) : found.map(describe).join('\n')
      process.stdout.write(`${text || 'no transactions found'}\n`)
      if (found.length === limit) printProgress('there may be more; use --limit, or narrow the search')
    })
}

function describe({ id, time, node, role, kinds, tables, ddl }: Listed): string {
  const changes = [
    ...tables.map((table) => (table['truncated'] === true ? `${String(table['table_name'])}: truncated` : sums(table))),
    ...(kinds.includes('undo') ? ['undo'] : []),
    ...(kinds.includes('ddl') ? [ddl ?? 'DDL'] : []),
    ...(kinds.includes('large object') ? ['large objects'] : []),
  ]
  const line = `${time === null ? '-' : new Date(time).toISOString()}  position ${id}  ${node}  ${role || '-'}  ${changes.join('; ')}`
  return line.replaceAll(/\p{Cc}/gu, ' ')
}
