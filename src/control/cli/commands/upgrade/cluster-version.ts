/**
 * `allwrite cluster-version hold` and `raise`: the operator's control over the end of an upgrade.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { requestSupervisor } from '../../../control-socket/client.ts'
import { fieldsOf } from '../../../json.ts'
import { readRegistry } from '../../../data-dir/registry-file.ts'
import { writeHoldFile } from '../../../data-dir/hold-file.ts'
import { describeVersion } from '../../../data-dir/version-status.ts'
import { notRunningError } from '../../../processes/unattended.ts'
import { dataOption, examples } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'
import { readStatus } from '../status.ts'

export function addClusterVersion(program: Command): void {
  const parent = program
    .command('cluster-version')
    .description('hold or raise the cluster version, which determines the releases that machines can run')
  const add = (name: string, description: string, run: (dir: string) => Promise<void>) =>
    parent
      .command(name)
      .description(description)
      .addOption(dataOption())
      .addHelpText('after', examples(`allwrite cluster-version ${name}`))
      .action((options: unknown) => run(String(fieldsOf(options)['data'])))
  add(
    'hold',
    'keep the version from rising after an upgrade, so that machines can be downgraded to the previous release',
    hold,
  )
  add('raise', 'end the hold and raise the version; machines then cannot be downgraded to the previous release', raise)
}

async function hold(data: string): Promise<void> {
  const { dir } = await readStatus(data)
  const isRecorded = (await requestSupervisor(dir, 'hold_version')) !== undefined
  // The version cannot rise until a supervisor runs here.
  if (!isRecorded) writeHoldFile(dir)
  printProgress('the cluster version is held until "allwrite cluster-version raise"')
  if (!isRecorded && readRegistry(dir) !== undefined)
    printProgress('the other machines learn of the hold when this one starts; do not remove it before that')
  const { current, newest } = (await readStatus(dir)).clusterVersion
  if (current === newest)
    printProgress(`the version has already risen to ${current}, so the hold affects only the next upgrade`)
}

async function raise(dir: string): Promise<void> {
  const version = (await requestSupervisor(dir, 'raise_version'))?.clusterVersion
  if (version === undefined) throw notRunningError(resolve(dir))
  printProgress(describeVersion(version))
}
