/**
 * `allwrite backup`: copies of the running cluster in a folder or a bucket, from which `allwrite restore` makes clusters.
 *
 * @module
 */
import type { Command } from 'commander'
import { resolve } from 'node:path'
import type { Archive } from '../../../../backup/index.ts'
import { AllwriteError } from '../../../../core/errors.ts'
import { fieldsOf } from '../../../json.ts'
import { defaults, parseRate } from '../../../config/options.ts'
import { checkedOption, dataOption, examples } from '../../option.ts'
import { printProgress, createInterruptSignal } from '../../../terminal.ts'
import {
  openArchiveAt,
  loadBackupModule,
  historyOption,
  keyFileOf,
  keyOption,
  toDestinationOptions,
} from '../../backup-destination.ts'
import { addVerify } from './verify.ts'

export function addBackup(program: Command): void {
  const backup = program
    .command('backup')
    .description('back up the running cluster to a directory or an S3 bucket')
    .option('--to <place>', 'backup destination: a directory (preferably on another machine) or s3://bucket/prefix')
    .option('--follow', 'archive commits continuously for point-in-time recovery, until stopped with Ctrl-C')
    .addOption(
      checkedOption(
        '--copy-rate <MB/s>',
        `maximum transfer rate of the base backup (default: ${defaults.copyRate})`,
        'ALLWRITE_COPY_RATE',
        parseRate,
      ),
    )
    .addOption(
      checkedOption(
        '--keep <n>',
        'after a base backup, delete all but the newest n base backups',
        'ALLWRITE_BACKUP_KEEP',
        parseKeep,
      ),
    )
    .addOption(keyOption())
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples(
        'allwrite backup --to /mnt/backups',
        'allwrite backup --to s3://bucket/prefix --follow',
        'allwrite backup list /mnt/backups',
      ),
    )
    .action(runBackup)
  backup
    .command('list')
    .description('list the backups, the recovery range of each, and any gaps in the archived journal')
    .argument('<place>', 'backup location: a directory or s3://bucket/prefix')
    .option('--quick', 'check object names only; do not read the journal after the newest backup')
    .addOption(historyOption())
    .addOption(keyOption())
    .action(async (from: string, options: unknown, command: Command) => {
      const { quick, history } = fieldsOf(options)
      await list(await openArchiveAt(toDestinationOptions(from, keyFileOf(command), history)), quick !== true)
    })
  backup
    .command('key')
    .description('generate and print an encryption key for --key-file')
    .action(async () => {
      const { newKey } = await import('../../../../backup/destination/encrypted.ts')
      process.stdout.write(`${await newKey()}\n`)
    })
  addVerify(backup)
}

async function runBackup(fields: unknown, command: Command): Promise<void> {
  const { to, data, copyRate, follow, keep, keyFile } = fieldsOf(fields)
  // Not a required option: the subcommands have none.
  if (typeof to !== 'string') command.error("error: option '--to <place>' is missing")
  const { openDestination, takeBackup } = await loadBackupModule()
  const { followAcrossFailovers, recordOwnRegion, withBackupOptions } = await import('../../../backups/run.ts')
  const request = {
    dir: resolve(String(data)),
    destination: await openDestination(toDestinationOptions(to, keyFile)),
    copyRate: typeof copyRate === 'number' ? copyRate : parseRate(defaults.copyRate),
    keep: typeof keep === 'number' ? keep : undefined,
    onProgress: printProgress,
    signal: createInterruptSignal(),
  }
  if (follow === true) return followAcrossFailovers(request)
  await withBackupOptions(request, async (options) => {
    const name = await takeBackup(options)
    await recordOwnRegion(request.dir, options, true)
    process.stdout.write(`${name}\n`)
  })
}

/** Prints the backups, and reports gaps and damage on standard error. Unlike `verify`, it succeeds if it finds any. */
async function list(archive: Archive, readsFrames: boolean): Promise<void> {
  const { gapsText, inspectBackup, missingFiles, latestRestorePoint, timeText } = await loadBackupModule()
  const newest = archive.copies.at(-1)
  const { usable, problems } = newest
    ? await inspectBackup(archive, newest, readsFrames)
    : { usable: archive, problems: [] }
  const rows: string[][] = []
  for (const copy of archive.copies) {
    const isComplete = (await missingFiles(archive.destination, copy)).length === 0
    const end = isComplete ? latestRestorePoint(usable, copy) : undefined
    const bytes = [...copy.pieces, ...copy.files].reduce((sum, file) => sum + file.bytes, 0)
    rows.push([
      copy.name,
      `${(bytes / 2 ** 20).toFixed(1)} MiB`,
      String(copy.position),
      ...(end === undefined ? ['damaged'] : [String(end.position), timeText(end.ms)]),
    ])
  }
  process.stdout.write(columns([['backup', 'size', 'from position', 'to position', 'to time'], ...rows]))
  // These stay out of the table, which scripts parse.
  for (const gap of archive.gaps) printProgress(`gap in the archived journal: ${gapsText([gap])}`)
  for (const { message } of problems) printProgress(message)
}

function parseKeep(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value > 0) return value
  throw new AllwriteError('configuration', `invalid number of backups: "${text}"`, { detail: 'Expected 1 or more.' })
}

const columns = (rows: readonly (readonly string[])[]): string => {
  const widths = rows[0]?.map((_, i) => Math.max(...rows.map((row) => row[i]?.length ?? 0))) ?? []
  const line = (row: readonly string[]) => row.map((cell, i) => cell.padEnd(widths[i] ?? 0)).join('  ')
  return rows.map((row) => `${line(row).trimEnd()}\n`).join('')
}
