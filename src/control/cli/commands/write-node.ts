/**
 * `allwrite write-node [NODE]` shows the write node of each database, or moves it.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { resolve } from 'node:path'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { moveTermsOf, sessionsOption, timeoutOption } from '../move-options.ts'
import { writeNodeLines } from './status.ts'

export function addWriteNode(program: Command): void {
  program
    .command('write-node')
    .description('show the node on which the cluster endpoint runs the sessions of each database, or change it')
    .argument('[node]', 'the new write node in its region, such as n2')
    .addOption(new Option('--database <name>', 'the database whose write node changes (default: all that have one)'))
    .addOption(sessionsOption('wait'))
    .addOption(timeoutOption())
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite write-node', 'allwrite write-node n2 --database shop'))
    .action(async (node: string | undefined, options: unknown) => {
      const { data, database } = fieldsOf(options)
      const dir = String(data)
      const request =
        node === undefined
          ? 'status'
          : ({
              command: 'write-node',
              node,
              ...moveTermsOf(options),
              ...(typeof database === 'string' && { database }),
            } as const)
      const status = await requestSupervisor(dir, request, printProgress)
      if (!status) throw notRunningError(resolve(dir))
      const lines = writeNodeLines(status)
      process.stdout.write(`${lines.length > 0 ? lines.join('\n') : 'no database has a write node yet'}\n`)
    })
}
