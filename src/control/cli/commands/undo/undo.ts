/**
 * `allwrite undo` reverses transactions and keeps later work. It calls SQL functions on a node (node/features/backtrack/undo/undo.sql).
 *
 * @module
 */
import type { Command } from 'commander'
import { database } from '../../../config/options.ts'
import { fieldsOf } from '../../../json.ts'
import { withNode } from '../../node-client.ts'
import { dataOption, examples } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'
import { sums } from '../backtrack.ts'

type Values = Readonly<Record<string, string | null>>

interface UndoneRow {
  readonly action: 'insert' | 'update' | 'delete'
  readonly key: Values
  readonly expected: Values
  readonly restored: Values
  readonly conflict: string | null
  readonly current: Values | null
}

interface TableReport extends Readonly<Record<string, unknown>> {
  readonly inserted: number
  readonly updated: number
  readonly deleted: number
  readonly conflicts: number
  readonly rows: readonly UndoneRow[]
}

/** For each table, the number of rows to list. */
const shownMax = { text: 20, json: 10_000 }
const valueLengthMax = 60

export function addUndo(program: Command): void {
  program
    .command('undo')
    .description('preview the reversal of transactions; with --yes, reverse them and keep all other changes')
    .argument('<position...>', 'transactions to undo, as "allwrite transactions" shows them')
    .option('--table <name>', 'undo only the changes to this table and its partitions (default: all tables)')
    .option('--skip-conflicts', 'skip the rows that conflict with other transactions, instead of failing')
    .option('--yes', 'undo the transactions instead of previewing the result')
    .option('--json', 'print the result as JSON')
    .option('--database <name>', 'database in which the transactions ran', database)
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite undo 4711', 'allwrite undo 4711 4720:2 --yes'))
    .action(async (positions: readonly string[], options: unknown) => {
      const { table = null, skipConflicts, yes, json, data, database } = fieldsOf(options)
      const values = [positions.join(' '), table, json === true ? shownMax.json : shownMax.text]
      const call =
        yes === true ? `undo($1, $2::regclass, ${skipConflicts === true}, $3)` : 'undo_preview($1, $2::regclass, $3)'
      const { rows } = await withNode(String(data), String(database), (client) =>
        client.query<{ report: TableReport }>(`SELECT pg_catalog.to_json(r) AS report FROM allwrite.${call} r`, values),
      )
      const tables = rows.map(({ report }) => report)
      const lines =
        json === true ? [JSON.stringify(tables)] : tables.flatMap((report) => describeTable(report, yes === true))
      process.stdout.write(`${lines.join('\n') || 'no changes to undo'}\n`)
      if (yes === true || tables.length === 0) return
      const hasConflicts = tables.some(({ conflicts }) => conflicts > 0)
      printProgress(
        `this is a preview; use ${hasConflicts ? '--yes --skip-conflicts to undo the rows without a conflict' : '--yes to make these changes'}`,
      )
    })
}

function show(value: string | null | undefined): string {
  const line = (value ?? 'NULL').replaceAll(/\p{Cc}/gu, ' ')
  return line.length > valueLengthMax ? `${line.slice(0, valueLengthMax)}…` : line
}

const listOf = (values: Values, describe: (name: string) => string): string =>
  Object.keys(values).map(describe).join(', ')

function describeRow({ action, key, expected, restored, conflict, current }: UndoneRow): string {
  const named = action === 'insert' && Object.keys(restored).length > 0 ? restored : key
  const row = `${action} (${listOf(named, (name) => `${name}: ${show(named[name])}`)})`
  if (conflict !== null) {
    const now =
      current && listOf(current, (name) => `${name} is ${show(current[name])} instead of ${show(expected[name])}`)
    return `conflict  ${row}: ${conflict}${now === null ? '' : `; ${now}`}`
  }
  return action === 'update'
    ? `${row}  ${listOf(restored, (name) => `${name}: ${show(expected[name])} → ${show(restored[name])}`)}`
    : row
}

/** After an undo, only the skipped rows are listed. */
function describeTable(report: TableReport, isDone: boolean): readonly string[] {
  const { inserted, updated, deleted, conflicts, rows } = report
  const changed = inserted + updated + deleted
  const shown = rows.filter(({ conflict }) => !isDone || conflict !== null)
  const more = conflicts + (isDone ? 0 : changed) - shown.length
  const skipped =
    conflicts === 0 ? '' : `${changed === 0 ? '' : ', '}${conflicts} ${isDone ? 'skipped' : 'in conflict'}`
  return [
    sums(report) + skipped,
    ...shown.map((row) => `  ${describeRow(row)}`),
    ...(more > 0 ? [`  … and ${more} more`] : []),
  ]
}
