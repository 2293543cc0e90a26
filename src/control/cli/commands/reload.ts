/**
 * `allwrite reload`: validates and reloads pg_hba.conf, postgresql.conf and aws.json.
 *
 * @module
 */
import type { Command } from 'commander'
import { existsSync, realpathSync } from 'node:fs'
import { resolve } from 'node:path'
import { rejectedSettings } from '../../../postgres/index.ts'
import { fieldsOf } from '../../json.ts'
import { reloadConfiguration } from '../../processes/reload.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addReload(program: Command): void {
  program
    .command('reload')
    .description(
      'validate pg_hba.conf, postgresql.conf and aws.json in the data directory, and reload them on this machine',
    )
    .option('--list', 'print the settings that postgresql.conf must not contain, and reload nothing')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite reload', 'allwrite reload --list'))
    .action(async (options: unknown) => {
      const { data, list } = fieldsOf(options)
      const dir = resolve(String(data))
      if (list === true) process.stdout.write(formatRejectedSettings())
      else if (!existsSync(dir) || !(await reloadConfiguration(realpathSync(dir), printProgress)))
        throw notRunningError(dir)
    })
}

const formatRejectedSettings = (): string =>
  Object.entries(rejectedSettings)
    .map(
      ([reason, names]) =>
        `Rejected because ${reason}:\n${names
          .toSorted()
          .map((name) => `  ${name}\n`)
          .join('')}`,
    )
    .join('\n')
