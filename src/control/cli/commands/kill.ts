/**
 * `allwrite kill <node>`: sends SIGKILL to a node, to demonstrate that the other nodes keep serving.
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

export function addKill(program: Command): void {
  program
    .command('kill')
    .description(
      'send SIGKILL to the agent and PostgreSQL server of a node; the node stays down until "allwrite start"',
    )
    .argument('<node>', nodeArgument)
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite kill n2', 'allwrite kill n2 --data /var/lib/allwrite'))
    .action(async (node: string, options: unknown) => {
      const dir = String(fieldsOf(options)['data'])
      if (!(await requestSupervisor(dir, { command: 'kill', node }, printProgress))) throw notRunningError(resolve(dir))
    })
}
