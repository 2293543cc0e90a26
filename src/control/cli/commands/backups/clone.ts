/**
 * `allwrite clone`: creates an independent copy of a cluster, for testing or for inspecting its data.
 *
 * @module
 */
import type { Command } from 'commander'
import { existsSync, readFileSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import type { RestoreTarget } from '../../../../backup/index.ts'
import { AllwriteError } from '../../../../core/errors.ts'
import { position as toPosition, type Position } from '../../../../core/ids.ts'
import { replaceFileSync } from '../../../../wire/durable-file.ts'
import { readClusterFile } from '../../../data-dir/cluster-dir.ts'
import { fieldsOf } from '../../../json.ts'
import { makeCluster, type NewClusterOptions } from '../../../data-dir/new-cluster.ts'
import { database, defaults, nodesMax, parseNodes, parseRate } from '../../../config/options.ts'
import { findFreeBasePort, portsApart } from '../../../config/ports.ts'
import { restoreClusterDir } from '../../../data-dir/restore-cluster.ts'
import { createInterruptSignal, printProgress } from '../../../terminal.ts'
import { recoveryTargetOptions, readRecoveryTarget } from '../../recovery-target.ts'
import { withNode } from '../../node-client.ts'
import { checkedOption, dataOption, examples } from '../../option.ts'
import { pgBinOption, providePostgres } from '../../pg-bin.ts'
import {
  openArchiveAt,
  loadBackupModule,
  historyOption,
  keyOption,
  toDestinationOptions,
} from '../../backup-destination.ts'
import { formatRestoreCommand } from '../../../peers/destination.ts'
import { withCluster, type RunningCluster } from '../../../backups/running-cluster.ts'

export function addClone(program: Command): void {
  const clone = program
    .command('clone')
    .description('create an independent copy of the cluster, using copy-on-write if the file system supports it')
    .requiredOption('--to <dir>', 'data directory of the new cluster; must be empty or not exist')
    .option(
      '--from <place>',
      'clone from the backups in this directory or s3://bucket/prefix instead of the running cluster',
    )
  for (const option of recoveryTargetOptions('at')) clone.addOption(option)
  clone
    .addOption(
      checkedOption(
        '--nodes <n>',
        `number of nodes in the new cluster, 1 to ${nodesMax}`,
        undefined,
        parseNodes,
      ).default(1),
    )
    .addOption(
      checkedOption(
        '--copy-rate <MB/s>',
        `maximum rate for copying a running node if copy-on-write is not available (default: ${defaults.copyRate})`,
        'ALLWRITE_COPY_RATE',
        parseRate,
      ),
    )
    .addOption(historyOption())
    .addOption(keyOption())
    .addOption(pgBinOption())
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples(
        'allwrite clone --to trial && allwrite up --data trial',
        'allwrite clone --to then --from /mnt/backups --at "10 minutes ago"',
      ),
    )
    .action(async (options: unknown) => {
      const { to, from, data, nodes, copyRate, keyFile, history, pgBin, ...moment } = fieldsOf(options)
      const begun = performance.now()
      const dir = resolve(String(data))
      const target = resolve(String(to))
      const requested = {
        target,
        nodes: Number(nodes),
        pgBin: await providePostgres(pgBin),
        fsync: true,
        onProgress: printProgress,
      }
      const wanted = readRecoveryTarget(moment)
      if (wanted.kind === 'time') printProgress(`target time: ${new Date(wanted.ms).toISOString()}`)
      if (from !== undefined) {
        const { chooseBackup } = await loadBackupModule()
        const destination = toDestinationOptions(from, keyFile, history)
        const archive = await openArchiveAt(destination, wanted)
        const choice = await chooseBackup(archive, wanted)
        const basePort = await findFreeBasePort((readClusterFile(dir)?.basePort ?? defaults.basePort) + portsApart)
        const command = formatRestoreCommand('clone', destination, target, requested)
        await restoreClusterDir({ ...requested, basePort, signal: createInterruptSignal() }, archive, choice, command)
      } else {
        const past = wanted.kind === 'end' ? undefined : await backtrackPosition(dir, wanted)
        const rate = typeof copyRate === 'number' ? copyRate : parseRate(defaults.copyRate)
        await withCluster(dir, (cluster) => cloneRunning(requested, { ...cluster, past }, rate))
      }
      const seconds = ((performance.now() - begun) / 1000).toFixed(1)
      printProgress(
        `cloned in ${seconds} s; start it with "allwrite up --data ${target}", and delete the directory after use`,
      )
    })
}

/** @throws AllwriteError configuration if a backtrack cannot reach the target */
async function backtrackPosition(dir: string, wanted: Exclude<RestoreTarget, { kind: 'end' }>): Promise<Position> {
  const moment = wanted.kind === 'time' ? new Date(wanted.ms).toISOString() : String(wanted.position)
  const ask = (name: string): Promise<number> =>
    withNode(dir, name, async (client) => {
      const { rows } = await client.query<{ position: string }>('SELECT allwrite.clone_position($1) AS position', [
        moment,
      ])
      return Number(rows[0]?.position)
    })
  try {
    const names = await withNode(dir, database, (client) =>
      client.query<{ datname: string }>('SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate'),
    )
    const positions: number[] = []
    for (const { datname } of names.rows) positions.push(await ask(datname))
    return toPosition(Math.min(...positions))
  } catch (thrown) {
    const { code, sqlState, message, detail } = AllwriteError.from(thrown)
    // 22023 (invalid_parameter_value): the target is in the future, so a backup would not help.
    if (code !== 'postgres' || sqlState === '22023') throw thrown
    throw new AllwriteError('configuration', 'cannot clone that point in time from the running cluster', {
      detail: [message, detail].filter(Boolean).join('. '),
      hint: 'Use --from to clone from a backup directory or bucket.',
    })
  }
}

async function cloneRunning(
  requested: Omit<NewClusterOptions, 'signal'>,
  cluster: RunningCluster,
  copyRate: number,
): Promise<void> {
  const { journal, signal, file } = cluster
  const { cloneNode } = await loadBackupModule()
  const { nodes } = await journal.tail(signal)
  const basePort = await findFreeBasePort(file.basePort + portsApart)
  await makeCluster(
    { ...requested, basePort, signal },
    {
      bringFiles: async (directory) => {
        for (const path of cluster.clusterFiles) {
          if (existsSync(path)) replaceFileSync(join(directory, basename(path)), readFileSync(path))
        }
      },
      numbers: [...nodes.keys()],
      begin: (node) => cloneNode(node, { ...cluster, copyRate }),
    },
  )
}
