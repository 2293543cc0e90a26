/**
 * `allwrite region lost`: lists and exports the transactions that a regional failover lost.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { fieldsOf } from '../json.ts'
import { dataOption, examples } from './option.ts'

export function addRegionLost(region: Command): void {
  region
    .command('lost')
    .description('list the transactions that this machine had committed and that a failover lost')
    .addOption(new Option('--json', 'print the transactions and their rows as JSON').conflicts('sql'))
    .addOption(
      new Option(
        '--sql',
        'print a psql script that repeats the transactions, except those that conflict with newer data',
      ),
    )
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite region lost', 'allwrite region lost --sql > lost.sql'))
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
