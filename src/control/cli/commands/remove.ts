/**
 * `allwrite remove <node> --for-good`: permanently removes a node or a lost machine from the cluster.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { AllwriteError } from '../../../core/errors.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples, nodeArgument } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { requireOtherCopy } from '../../model/copies.ts'

export function addRemove(program: Command): void {
  program
    .command('remove')
    .description(
      'permanently remove a node or a lost machine; the directory of a removed node is moved to removed/ in the data directory',
    )
    .argument('<node>', `${nodeArgument}, or the name of a lost machine, such as m2, to remove it with all its nodes`)
    .option('--for-good', 'confirm the permanent removal')
    .option('--force', 'remove a machine even if it may have the only complete copy of the data')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite remove n3 --for-good'))
    .action(async (node: string, options: unknown) => {
      const { data, forGood, force } = fieldsOf(options)
      if (forGood !== true && /^m\d+$/.test(node)) {
        throw new AllwriteError('configuration', `"allwrite remove ${node}" needs --for-good`, {
          detail:
            'The machine and its nodes leave the cluster permanently. Its certificate and all existing join tokens are revoked.',
          hint: 'If you are replacing the machine, join the new one first: a cluster of two machines has only one voting member.',
        })
      }
      if (forGood !== true) {
        throw new AllwriteError('configuration', `"allwrite remove ${node}" needs --for-good`, {
          detail:
            'The node leaves the cluster: its sessions are closed, its number is never reused, and its directory is moved to DIR/removed and never used again.',
          hint: `To stop the node temporarily, use "allwrite stop ${node}".`,
        })
      }
      const dir = String(data)
      const status = force === true ? undefined : await requestSupervisor(dir, 'status')
      if (status?.completeCopies !== undefined) requireOtherCopy(status.machines ?? [], node)
      if (!(await requestSupervisor(dir, { command: 'remove', node }, printProgress)))
        throw notRunningError(resolve(dir))
    })
}
