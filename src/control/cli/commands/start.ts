/**
 * `allwrite start <node>`: starts a node that was taken down by `kill` or `stop`.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples, nodeArgument } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addStart(program: Command): void {
  const command: Command = program
    .command('start')
    .description('start a stopped or killed node, and wait until it is ready')
    .argument('[node]', nodeArgument)
    .usage('[options] <node>')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite start n2', 'allwrite start n2 --data /var/lib/allwrite'))
    .action(async (node: string | undefined, options: unknown) => {
      if (node === undefined) command.error('error: missing the node to start; to start the cluster, run "allwrite up"')
      const dir = String(fieldsOf(options)['data'])
      if (!(await requestSupervisor(dir, { command: 'start', node }, printProgress)))
        throw notRunningError(resolve(dir))
    })
}
