/**
 * `allwrite lost`, also named `allwrite region lost`: lists and exports the transactions that a failover or a recovery lost.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { fieldsOf } from '../json.ts'
import { dataOption, examples } from './option.ts'

export function addLost(parent: Command): void {
  parent
    .command('lost')
    .description('list the transactions that this machine had committed and that a failover or a recovery lost')
    .addOption(new Option('--json', 'print the transactions and their rows as JSON').conflicts('sql'))
    .addOption(
      new Option(
        '--sql',
        'print a psql script that repeats the transactions, except those that conflict with newer data',
      ),
    )
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite lost', 'allwrite lost --sql > lost.sql'))
    .action(async (options: unknown) => {
      const { data, json, sql } = fieldsOf(options)
      const { reportLostTransactions } = await import('../regions/lost-report.ts')
      await reportLostTransactions(String(data), {
        format: json === true ? 'json' : sql === true ? 'sql' : 'list',
        write: (text) => void process.stdout.write(text),
        warn: (text) => void process.stderr.write(`warning: ${text}\n`),
      })
    })
}
