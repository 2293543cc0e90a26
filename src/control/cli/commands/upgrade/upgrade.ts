/**
 * `allwrite upgrade`: replaces this machine's running processes with the installed release.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { assert } from '../../../../core/errors.ts'
import { requestSupervisor } from '../../../control-socket/client.ts'
import { fieldsOf } from '../../../json.ts'
import type { Programs } from '../../../supervisor/supervisor.ts'
import { requireCompatibleProcess } from '../../../model/releases.ts'
import { describeVersion } from '../../../data-dir/version-status.ts'
import { notRunningError } from '../../../processes/unattended.ts'
import { dataOption, examples } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'
import { expectedCopies, refuseUnlessForced, whyLastCopy } from '../../../model/copies.ts'

export function addUpgrade(program: Command, programs: Programs): void {
  program
    .command('upgrade')
    .description(
      "replace this machine's running processes with the installed release, one at a time, while the cluster keeps serving",
    )
    .option('--force', 'upgrade even if this machine has the last complete copy of the data')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite upgrade', 'allwrite cluster-version hold && allwrite upgrade'))
    .action(async (options: unknown) => {
      const dir = String(fieldsOf(options)['data'])
      const before = await requestSupervisor(dir, 'status')
      if (before === undefined) throw notRunningError(resolve(dir))
      requireCompatibleProcess('this machine', before.clusterVersion)
      const { machine = '', machines = [] } = before
      // The etcd member keeps running, so the quorum is not at risk. Beside witnesses alone, there is no copy to wait for.
      if (fieldsOf(options)['force'] !== true && expectedCopies(machines) > 1)
        refuseUnlessForced('upgrade this machine', whyLastCopy(machines, machine))
      const { cli, build, release } = programs
      assert(cli !== undefined, 'the command line knows its entry point')
      const { upgradeMachine } = await import('../../../upgrade/upgrade-machine.ts')
      const { clusterVersion } = await upgradeMachine(before, { node: process.execPath, cli, build }, printProgress)
      printProgress(`all processes on this machine run release ${release}`)
      printProgress(describeVersion(clusterVersion))
    })
}
