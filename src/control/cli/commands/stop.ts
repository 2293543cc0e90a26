/**
 * `allwrite stop [node]`: shuts down the cluster or one node cleanly.
 *
 * @module
 */
import type { Command } from 'commander'
import { existsSync, realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { processAlive } from '../../../postgres/index.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { findRunningProcesses, stopUnattended, notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples, nodeArgument } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { readLaterGeneration } from '../../data-dir/lineage-file.ts'
import { refuseUnlessForced, whyNotStop } from '../../model/copies.ts'
import { readRegistry } from '../../data-dir/registry-file.ts'

/** The sum of the supervisor's shutdown timeouts plus a margin for its final steps, in ms. */
const stopWithinMsMax = 60_000

export function addStop(program: Command): void {
  program
    .command('stop')
    .alias('down')
    .description('stop the cluster or one node; a stopped node stays down until "allwrite start"')
    .argument('[node]', nodeArgument)
    .option(
      '--force',
      'stop even during another operation, or if the other machines lose the quorum, their last serving node or the last complete copy of the data',
    )
    .option('--wait', 'first wait until the other machines have a quorum and a serving node without this one')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite stop', 'allwrite stop n2'))
    .action(async (node: string | undefined, options: unknown) => {
      const dir = String(fieldsOf(options)['data'])
      const { force, wait } = fieldsOf(options)
      if (wait === true && (node !== undefined || force === true))
        throw new AllwriteError('configuration', 'cannot use --wait with a node or with --force')
      const isChecked = force !== true && wait !== true
      if (isChecked && node === undefined) await requireDispensable(dir)
      const command = node !== undefined ? 'stop_node' : wait === true ? 'wait_and_stop' : 'stop'
      const asked = { command, isChecked, ...(node !== undefined && { node }) } as const
      const status = await requestSupervisor(dir, asked, printProgress)
      if (!status) {
        if (node !== undefined || !existsSync(dir) || !(await stopUnattended(realpathSync(dir), printProgress)))
          throw notRunningError(resolve(dir))
        return printProgress('stopped')
      }
      if (node !== undefined || status.pid === null) return
      printProgress(`stopping the cluster in "${status.dir}"`)
      await ended(status.pid)
      printProgress('stopped')
    })
}

/** A supervisor that is starting has no lease yet, so its status decides. */
async function requireDispensable(dir: string): Promise<void> {
  const status = await requestSupervisor(dir, 'status').catch((thrown: unknown) => {
    // A machine that waits for its peers has no status, and nothing depends on it.
    if (readRegistry(dir) !== undefined && readLaterGeneration(dir) === undefined) throw thrown
  })
  const hasOthers = (): boolean => (readRegistry(dir)?.machines.length ?? 0) > 1
  if (status === undefined && hasOthers() && findRunningProcesses(realpathSync(dir)) !== undefined) {
    throw new AllwriteError('configuration', 'cannot stop this machine: it is running without a supervisor', {
      detail: 'Only a supervisor can check that the other machines keep their quorum.',
      hint: `Run "allwrite up --data ${dir}" first. To proceed anyway, add --force.`,
    })
  }
  if (status?.machine === undefined || status.state === 'stopping') return
  refuseUnlessForced('stop this machine', whyNotStop(status, status.machine))
}

async function ended(pid: number): Promise<void> {
  const deadline = performance.now() + stopWithinMsMax
  while (processAlive(pid)) {
    if (performance.now() > deadline)
      throw new AllwriteError('unavailable', `timed out waiting for the supervisor (PID ${pid}) to exit`)
    await delay(50)
  }
}
