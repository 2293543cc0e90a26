/**
 * `allwrite restart [node …|--all]`: a rolling restart, optionally onto other PostgreSQL binaries of the same major
 * version.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { resolve } from 'node:path'
import { AllwriteError } from '../../../core/errors.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addRestart(program: Command): void {
  program
    .command('restart')
    .description('drain and restart nodes one at a time while the other nodes keep serving (rolling restart)')
    .argument('[nodes...]', 'names of the nodes to restart, such as n1 n2')
    .option('--all', 'restart all running nodes')
    .addOption(
      new Option(
        '--pg-bin <dir>',
        'switch to the PostgreSQL binaries in this directory ("path" searches PATH); also pass this option to the next "allwrite up"',
      ),
    )
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples(
        'allwrite restart n2',
        'allwrite restart --all',
        'allwrite restart --all --pg-bin /usr/lib/postgresql/18/bin',
      ),
    )
    .action(async (nodes: readonly string[], options: unknown) => {
      const { data, all, pgBin } = fieldsOf(options)
      if ((all === true) === nodes.length > 0) {
        throw new AllwriteError('configuration', 'either node names or --all must be specified, but not both', {
          hint: 'List the nodes to restart, or use --all to restart every running node.',
        })
      }
      const dir = String(data)
      const asked = {
        command: 'restart' as const,
        ...(all === true ? {} : { nodes }),
        ...(typeof pgBin === 'string' ? { pgBin: pgBin === 'path' ? pgBin : resolve(pgBin) } : {}),
      }
      if (!(await requestSupervisor(dir, asked, printProgress))) throw notRunningError(resolve(dir))
    })
}
