/**
 * `allwrite token`: prints the command with which another machine joins the cluster.
 *
 * @module
 */
import { resolve } from 'node:path'
import type { Command } from 'commander'
import { requestJoinToken } from '../../ipc/control-client.ts'
import { fieldsOf } from '../../json.ts'
import { parseHost } from '../../machines/address.ts'
import { notRunningError } from '../errors.ts'
import { addressOption, dataOption, examples } from '../option.ts'

export function addToken(program: Command): void {
  program
    .command('token')
    .description(
      'print the command that joins another machine to the cluster; its token expires after one day or when a machine is removed',
    )
    .addOption(addressOption())
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite token', 'allwrite token --address db1.example.com'))
    .action(async (options: unknown) => {
      const { data, address } = fieldsOf(options)
      const dir = resolve(String(data))
      const line = await requestJoinToken(dir, typeof address === 'string' ? parseHost(address) : undefined)
      if (line === undefined) throw notRunningError(dir)
      process.stdout.write(`${line}\n`)
    })
}
