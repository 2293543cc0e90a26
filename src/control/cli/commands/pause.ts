/**
 * `allwrite pause` makes all proxies hold back new work, and `allwrite resume` releases it. Clients wait in between.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addPause(program: Command): void {
  const add = (command: 'pause' | 'resume', description: string, reported: string) =>
    program
      .command(command)
      .description(description)
      .addOption(dataOption())
      .addHelpText('after', examples('allwrite pause', 'allwrite resume'))
      .action(async (options: unknown) => {
        const dir = String(fieldsOf(options)['data'])
        if (!(await requestSupervisor(dir, command))) throw notRunningError(resolve(dir))
        printProgress(reported)
      })
  add(
    'pause',
    'make new transactions wait until "allwrite resume", for at most ConnectionBorrowTimeout; open transactions continue; without pooling, new connections wait instead',
    'paused: new transactions wait until "allwrite resume"',
  )
  add('resume', 'resume client traffic after "allwrite pause"', 'resumed')
}
