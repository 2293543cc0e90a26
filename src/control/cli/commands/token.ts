/**
 * `allwrite token`: prints the command with which another machine joins the cluster, or creates or revokes a proxy token.
 *
 * @module
 */
import { resolve } from 'node:path'
import { Option, type Command } from 'commander'
import { requestJoinToken, requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { parseHost } from '../../members/address.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { addressOption, dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addToken(program: Command): void {
  program
    .command('token')
    .description(
      'print the command that joins another machine to the cluster; its token expires after one day or when a machine is removed',
    )
    .option('--proxy <name>', 'instead, create a token for remote proxies, which is valid until it is revoked')
    .addOption(new Option('--revoke <name>', 'revoke a proxy token, and disconnect its proxies').conflicts('proxy'))
    .addOption(addressOption())
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples('allwrite token', 'allwrite token --address db1.example.com', 'allwrite token --proxy shop'),
    )
    .action(async (options: unknown) => {
      const { data, address, proxy, revoke } = fieldsOf(options)
      const dir = resolve(String(data))
      if (typeof revoke === 'string') {
        if (!(await requestSupervisor(dir, { command: 'revoke_proxy_token', name: revoke }))) throw notRunningError(dir)
        return printProgress(`revoked proxy token "${revoke}"`)
      }
      const line = await requestJoinToken(
        dir,
        typeof address === 'string' ? parseHost(address) : undefined,
        typeof proxy === 'string' ? proxy : undefined,
      )
      if (line === undefined) throw notRunningError(dir)
      process.stdout.write(`${line}\n`)
    })
}
