/**
 * `allwrite drain NODE` moves a node's sessions to the other nodes. `allwrite undrain NODE` lets it accept sessions
 * again.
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
import { moveTermsOf, sessionsOption, timeoutOption } from '../move-options.ts'

export function addDrain(program: Command): void {
  program
    .command('drain')
    .description(
      'drain a node: move its pooled sessions to other nodes, and close its other sessions when their transactions end',
    )
    .argument('<node>', nodeArgument)
    .addOption(sessionsOption('end'))
    .addOption(timeoutOption())
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite drain n2', 'allwrite undrain n2'))
    .action((node: string, options: unknown) => ask('drain', node, options))
  program
    .command('undrain')
    .description('allow a drained node to accept sessions again')
    .argument('<node>', nodeArgument)
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite undrain n2'))
    .action((node: string, options: unknown) => ask('undrain', node, options))
}

async function ask(command: 'drain' | 'undrain', node: string, options: unknown): Promise<void> {
  const dir = String(fieldsOf(options)['data'])
  if (!(await requestSupervisor(dir, { command, node, ...moveTermsOf(options) }, printProgress)))
    throw notRunningError(resolve(dir))
  if (command === 'undrain') printProgress(`${node} accepts sessions again`)
}
