/**
 * `allwrite restore`: creates a new cluster directory from a backup. `allwrite up` then starts it.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import type { RestoreTarget } from '../../../../backup/index.ts'
import { fieldsOf } from '../../../json.ts'
import { nodesMax, parseNodes } from '../../../config/options.ts'
import { restoreClusterDir } from '../../../data-dir/restore-cluster.ts'
import { createInterruptSignal, printProgress } from '../../../terminal.ts'
import { recoveryTargetOptions, readRecoveryTarget } from '../../recovery-target.ts'
import { checkedOption, examples } from '../../option.ts'
import { pgBinOption, providePostgres } from '../../pg-bin.ts'
import {
  openArchiveAt,
  loadBackupModule,
  historyOption,
  keyOption,
  toDestinationOptions,
} from '../../backup-destination.ts'
import { formatRestoreCommand, type ArchiveSource } from '../../../peers/destination.ts'

export function addRestore(program: Command): void {
  const restore = program
    .command('restore')
    .description('restore a backup into a new data directory, which you can then start with "allwrite up"')
    .requiredOption('--from <place>', 'backup location: a directory or s3://bucket/prefix')
    .requiredOption('--to <dir>', 'data directory of the new cluster; must be empty or not exist')
  for (const option of recoveryTargetOptions('time')) restore.addOption(option)
  restore
    .addOption(
      checkedOption(
        '--nodes <n>',
        `number of nodes in the new cluster, 1 to ${nodesMax} (default: as many as on the backed-up machine)`,
        'ALLWRITE_NODES',
        parseNodes,
      ),
    )
    .addOption(historyOption())
    .addOption(keyOption())
    .addOption(pgBinOption())
    .addHelpText(
      'after',
      examples(
        'allwrite restore --from /mnt/backups --to restored && allwrite up --data restored',
        'allwrite restore --from /mnt/backups --to restored --before 81234 --nodes 1',
      ),
    )
    .action(async (options: unknown) => {
      const { from, to, nodes, keyFile, history, pgBin, ...point } = fieldsOf(options)
      await run({
        from: toDestinationOptions(from, keyFile, history),
        target: resolve(String(to)),
        wanted: readRecoveryTarget(point),
        nodes: typeof nodes === 'number' ? nodes : undefined,
        pgBin,
      })
    })
}

interface RestoreRequest {
  readonly from: ArchiveSource
  readonly target: string
  readonly wanted: RestoreTarget
  readonly nodes: number | undefined
  readonly pgBin: unknown
}

async function run({ from, target, wanted, nodes, pgBin }: RestoreRequest): Promise<void> {
  const { chooseBackup, timeText } = await loadBackupModule()
  const archive = await openArchiveAt(from, wanted)
  if (wanted.kind === 'time') printProgress(`target time: ${timeText(wanted.ms)}`)
  const choice = await chooseBackup(archive, wanted)
  const own = await providePostgres(pgBin)
  const options = { target, nodes, pgBin: own, fsync: true, onProgress: printProgress, signal: createInterruptSignal() }
  await restoreClusterDir(options, archive, choice, formatRestoreCommand('restore', from, target, options))
  const { to, endsAt } = choice
  if (endsAt !== undefined) {
    printProgress(`the archive ends at position ${to}, at ${timeText(endsAt.ms)}; later commits are not included`)
  }
  printProgress(`restored to position ${to}; start it with "allwrite up --data ${target}"`)
}
