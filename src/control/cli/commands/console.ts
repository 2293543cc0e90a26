/**
 * `allwrite console`: prints a one-time link that logs a browser in to the web console.
 *
 * @module
 */
import { resolve } from 'node:path'
import type { Command } from 'commander'
import { requestConsoleLink } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addConsole(program: Command): void {
  program
    .command('console')
    .description('print a one-time link that logs a browser in to the web console with full rights')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite console', 'xdg-open "$(allwrite console)"'))
    .action(async (options: unknown) => {
      const dir = resolve(String(fieldsOf(options)['data']))
      const link = await requestConsoleLink(dir)
      if (link === undefined) throw notRunningError(dir)
      process.stdout.write(`${link}\n`)
      printProgress('open this link in a browser; it works once, within 10 minutes')
    })
}
