/**
 * `allwrite add`: adds nodes to a running cluster.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { nodesMax, parseCount } from '../../config/options.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { checkedOption, dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addAdd(program: Command): void {
  program
    .command('add')
    .description('add nodes to the running cluster by copying a serving node, and wait until they are ready')
    .addOption(
      checkedOption(
        '--count <k>',
        `number of nodes to add; a cluster can have at most ${nodesMax} nodes`,
        'ALLWRITE_COUNT',
        parseCount,
      ).default(1),
    )
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite add', 'allwrite add --count 2 --data /var/lib/allwrite'))
    .action(async (options: unknown) => {
      const { data, count } = fieldsOf(options)
      const dir = String(data)
      if (!(await requestSupervisor(dir, { command: 'add', count: Number(count) }, printProgress)))
        throw notRunningError(resolve(dir))
    })
}
