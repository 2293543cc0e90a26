/**
 * `allwrite rotate` replaces the cluster's CA and its secret.
 *
 * @module
 */
import { resolve } from 'node:path'
import type { Command } from 'commander'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { ownEtcd, readClusterFile } from '../../data-dir/cluster-dir.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'

export function addRotate(program: Command): void {
  program
    .command('rotate')
    .description("replace the cluster's certificate authority and secret online, or continue an interrupted rotation")
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite rotate'))
    .action(async (options: unknown) => {
      const dir = resolve(String(fieldsOf(options)['data']))
      if ((await requestSupervisor(dir, 'rotate', printProgress)) === undefined) throw notRunningError(dir)
      printProgress('the rotation is complete: the old certificates, tokens and root access key are no longer accepted')
      printProgress('the passwords of roles and the stored access keys are unchanged; after a theft, replace them too')
      if ((readClusterFile(dir)?.journal ?? ownEtcd) !== ownEtcd)
        printProgress('the certificates for the external etcd are unchanged')
    })
}
