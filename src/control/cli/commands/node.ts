/**
 * `allwrite node`: runs this machine's part of an existing cluster, for use by service managers. It never creates a
 * cluster, because an unmounted disk must not lead to a second cluster under the same name.
 *
 * @module
 */
import type { Command } from 'commander'
import { AllwriteError } from '../../../core/errors.ts'
import { containsCluster } from '../../data-dir/cluster-dir.ts'
import { fieldsOf } from '../../json.ts'
import type { Programs } from '../../supervisor/supervisor.ts'
import { examples } from '../option.ts'
import { readStartOptions } from '../run-options.ts'
import { runSupervisor, withUpOptions } from './up.ts'

export function addNodeCommand(program: Command, programs: Programs, done: (exitCode: number) => void): void {
  const command = program
    .command('node')
    .description('start an existing cluster like "allwrite up", but never create one (for service managers)')
  withUpOptions(command)
    .addHelpText('after', examples('allwrite node --config /etc/allwrite/allwrite.yaml'))
    .action(async (options: unknown) => {
      const fields = fieldsOf(options)
      const runOptions = readStartOptions(fields)
      if (!containsCluster(runOptions.dir)) {
        throw new AllwriteError('configuration', `there is no cluster in "${runOptions.dir}"`, {
          hint: 'Create a cluster with "allwrite up", or join an existing one with "allwrite join".',
        })
      }
      done(await runSupervisor(runOptions, fields['json'] === true, programs))
    })
}
