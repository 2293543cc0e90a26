/**
 * `allwrite join`: adds this machine to a cluster, and then runs its part of the cluster as `up` does.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { fieldsOf, type Fields } from '../../json.ts'
import { nodesMax, parseNodes } from '../../config/options.ts'
import { parseAddress } from '../../members/address.ts'
import type { Programs } from '../../supervisor/supervisor.ts'
import { checkedOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { readStartOptions, withRunOptions } from '../run-options.ts'
import { runSupervisor } from './up.ts'
import { readLaterGeneration } from '../../data-dir/lineage-file.ts'

export function addJoin(program: Command, programs: Programs, done: (exitCode: number) => void): void {
  const command = program
    .command('join')
    .description(
      'add this machine to an existing cluster and run it in the foreground; use "allwrite up" for later starts',
    )
    .argument('<address>', 'HOST:PORT of a machine in the cluster, as printed by "allwrite token"')
    .addOption(
      new Option('--token <token>', 'join token printed by "allwrite token"')
        .env('ALLWRITE_TOKEN')
        .makeOptionMandatory(),
    )
    .addOption(
      checkedOption(
        '--nodes <n>',
        `number of nodes on this machine, 1 to ${nodesMax}`,
        'ALLWRITE_NODES',
        parseNodes,
      ).default(1),
    )
    .addOption(
      new Option('--witness', 'join as a witness, which counts toward the quorum but runs no nodes')
        .env('ALLWRITE_WITNESS')
        .conflicts('nodes'),
    )
  withRunOptions(command)
    .addHelpText(
      'after',
      examples(
        'allwrite join 10.0.0.1:15441 --token aw1.…',
        'allwrite join db1:15441 --token aw1.… --data /var/lib/allwrite',
        'allwrite join db1:15441 --token aw1.… --witness',
      ),
    )
    .action(async (address: string, options: unknown) => {
      const fields = fieldsOf(options)
      const dir = String(fields['data'])
      const wasSuperseded = readLaterGeneration(dir) !== undefined
      const exitCode = await joinAndRun(address, fields, programs).catch((thrown: unknown) => {
        // A machine that returns after a recovery learns of that only when it starts.
        if (wasSuperseded || readLaterGeneration(dir) === undefined) throw thrown
        return joinAndRun(address, fields, programs)
      })
      done(exitCode)
    })
}

async function joinAndRun(address: string, fields: Fields, programs: Programs): Promise<number> {
  const runOptions = readStartOptions(fields)
  const { dir, basePort, zone, region, address: host } = runOptions
  const { joinCluster } = await import('../../members/admission.ts')
  const [token, nodes] = [String(fields['token']), fields['witness'] === true ? 0 : Number(fields['nodes'])]
  const entered = await joinCluster(
    { dir, address: parseAddress(address), token, host, nodes, zone, region, basePort },
    printProgress,
  )
  if (!entered) printProgress('this machine is already a member of the cluster')
  // The node count is already stored in the cluster directory.
  return runSupervisor({ ...runOptions, nodes: undefined, fsync: undefined }, fields['json'] === true, programs)
}
