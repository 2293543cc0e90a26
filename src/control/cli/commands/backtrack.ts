/**
 * `allwrite backtrack` returns tables to an earlier state, or undoes an earlier backtrack. `allwrite history` shows the
 * changes to a row. Both call SQL functions on a node (node/features/backtrack/schema.sql).
 *
 * @module
 */
import type { Command } from 'commander'
import { fieldsOf } from '../../json.ts'
import { database } from '../../config/options.ts'
import { withNode } from '../node-client.ts'
import { checkedOption, dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { parseKnownTime } from '../../config/time.ts'

type Row = Readonly<Record<string, unknown>>

/** The maximum number of transactions that a preview lists. The others appear only in the totals. */
const shownMax = 20

export function addBacktrack(program: Command): void {
  program
    .command('backtrack')
    .description('preview the changes made after a time or journal position; with --yes, undo them on all nodes')
    .addOption(
      checkedOption(
        '--to <moment>',
        'time or journal position to return to; times look like "5m ago", 14:30 or "2026-05-01 14:30"',
        undefined,
        parseTarget,
      ),
    )
    .option(
      '--before <position>',
      'return to just before this journal position, as shown in a preview or in the DETAIL of a conflict error',
    )
    .option('--table <name>', 'backtrack only this table and its partitions (default: all tables in the database)')
    .option('--database <name>', 'database to backtrack', database)
    .option('--yes', 'undo the changes instead of previewing them')
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples(
        "allwrite backtrack --to '5 min ago' --table items",
        'allwrite backtrack --before 4711 --table items --yes',
      ),
    )
    .action(async (options: unknown, command: Command) => {
      const { to, before, table, data, database, yes } = fieldsOf(options)
      if ((to === undefined) === (before === undefined))
        command.error("error: specify exactly one of '--to' and '--before'")
      const target = typeof to === 'string' ? to : `before ${String(before)}`
      if (typeof to === 'string' && !/^\s*(?:before\s+)?\d+\s*$/.test(to)) printProgress(`target time: ${to}`)
      await withNode(String(data), String(database), async (client) => {
        const wanted = [target, table ?? null]
        if (yes !== true) {
          const { rows } = await client.query<Row>('SELECT * FROM allwrite.backtrack_preview($1, $2::regclass)', wanted)
          process.stdout.write(preview(rows))
          if (rows.length > 0) printProgress('this is a preview; use --yes to undo these changes')
          return
        }
        // Notices arrive before the commit, which can still fail.
        const notices: string[] = []
        client.on('notice', ({ message = '' }) => notices.push(message))
        const { rows } = await client.query<Row>('SELECT * FROM allwrite.backtrack($1, $2::regclass)', wanted)
        for (const notice of notices)
          printProgress(notice.replace(/^once this backtrack has committed,/, 'the backtrack has committed;'))
        process.stdout.write(rows.length === 0 ? 'no changes to undo\n' : `${rows.map(sums).join('\n')}\n`)
      })
    })
}

/** Times mean the same as for `restore`. Positions, and the other formats that PostgreSQL accepts, are left to the server. */
export function parseTarget(text: string): string {
  const ms = parseKnownTime(text, Date.now())
  return ms === undefined ? text : new Date(ms).toISOString()
}

export function addHistory(program: Command): void {
  program
    .command('history')
    .description('show the changes to a row, with the time, origin node and role of each')
    .argument('<table>', 'table that contains the row')
    .argument('<key...>', 'primary key of the row; for a composite key, one value per column, in key order')
    .option('--database <name>', 'database that contains the table', database)
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite history accounts 42'))
    .action(async (table: string, key: readonly string[], options: unknown) => {
      const { data, database } = fieldsOf(options)
      await withNode(String(data), String(database), async (client) => {
        const { rows } = await client.query<Row>('SELECT * FROM allwrite.history($1::regclass, VARIADIC $2::text[])', [
          table,
          key,
        ])
        process.stdout.write(
          rows.length === 0 ? 'no changes found for this row\n' : `${rows.map(version).join('\n')}\n`,
        )
      })
    })
}

const number = (row: Row, name: string): number => Number(row[name] ?? 0)
const word = (value: unknown): string => (typeof value === 'string' && value !== '' ? value : '-')

/** Formats the numbers of changed rows in one table. */
export const sums = (row: Row): string => {
  const parts = ['inserted', 'updated', 'deleted'].flatMap((name) =>
    number(row, name) > 0 ? `${number(row, name)} ${name}` : [],
  )
  return `${word(row['table_name'])}: ${parts.join(', ')}`
}

const head = (row: Row): string => {
  const { time, position, node, role } = row
  return `${time instanceof Date ? time.toISOString() : '-'}  position ${String(position)}  ${word(node)}  ${word(role)}`
}

function preview(rows: readonly Row[]): string {
  if (rows.length === 0) return 'no changes to undo\n'
  const tables = new Map<string, Record<string, unknown>>()
  for (const row of rows) {
    const name = word(row['table_name'])
    const sum = tables.get(name) ?? { table_name: name }
    for (const what of ['inserted', 'updated', 'deleted']) sum[what] = number(sum, what) + number(row, what)
    tables.set(name, sum)
  }
  const more = rows.length > shownMax ? [`… and ${rows.length - shownMax} more`] : []
  return `${[...rows.slice(0, shownMax).map((row) => `${head(row)}  ${sums(row)}`), ...more, '', ...[...tables.values()].map(sums)].join('\n')}\n`
}

const version = (row: Row): string => {
  const [before, after] = [fieldsOf(row['before']), fieldsOf(row['after'])]
  const show = (value: unknown): string => (typeof value === 'string' ? value : 'NULL')
  const values =
    row['what'] === 'update'
      ? Object.keys(before).map((name) => `${name}: ${show(before[name])} → ${show(after[name])}`)
      : Object.entries(row['what'] === 'delete' ? before : after).map(([name, value]) => `${name}: ${show(value)}`)
  return `${head(row)}  ${word(row['what'])}  ${values.join(', ')}`
}
