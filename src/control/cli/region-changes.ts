/**
 * `allwrite region switchover`, `failover` and `rpo`.
 *
 * @module
 */
import { resolve } from 'node:path'
import type { Command } from 'commander'
import { parseDuration, parseRegion } from '../config/options.ts'
import { requestSupervisor } from '../control-socket/client.ts'
import { fieldsOf } from '../json.ts'
import type { RegionChange } from '../model/region-requests.ts'
import { notRunningError } from '../processes/unattended.ts'
import { dataOption, examples } from './option.ts'
import { printProgress } from '../terminal.ts'

const request = async (options: unknown, change: RegionChange): Promise<void> => {
  const dir = String(fieldsOf(options)['data'])
  const isPreview = change.action === 'failover' && change.isPreview === true
  const print = isPreview ? (text: string) => void process.stdout.write(`${text}\n`) : printProgress
  if (!(await requestSupervisor(dir, { command: 'region', change }, print))) throw notRunningError(resolve(dir))
}

export function addRegionChanges(region: Command): void {
  region
    .command('switchover')
    .description('make another region the primary region, without losing a commit or restarting a node')
    .argument('<region>', 'the new primary region')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite region switchover eu'))
    .action((name: string, options: unknown) => request(options, { action: 'switchover', region: parseRegion(name) }))
  region
    .command('failover')
    .description('make another region the primary region after the loss of the current one')
    .argument('<region>', 'the new primary region')
    .option('--allow-data-loss', 'confirm that commits which have not reached a surviving region are lost')
    .option('--allow-split-brain', 'do not make sure that the RPO bound has stopped the old primary region')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite region failover eu', 'allwrite region failover eu --allow-data-loss'))
    .action((name: string, options: unknown) => {
      const { allowDataLoss, allowSplitBrain } = fieldsOf(options)
      const flags = { allowDataLoss: allowDataLoss === true, allowSplitBrain: allowSplitBrain === true }
      return request(options, {
        action: 'failover',
        region: parseRegion(name),
        ...flags,
        isPreview: !flags.allowDataLoss,
      })
    })
  region
    .command('rpo')
    .description('limit the commits that a failover can lose: commits wait while all secondary regions lag by more')
    .argument('<bound>', 'a duration of at least 2s, or "off"')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite region rpo 20s', 'allwrite region rpo off'))
    .action((bound: string, options: unknown) =>
      request(options, { action: 'rpo', ms: bound === 'off' ? null : Math.round(parseDuration(bound)) }),
    )
}
