/**
 * `allwrite backup verify`: restores a backup into a temporary directory and checks its contents.
 *
 * It first reads the archived journal after the backup, and fails on a gap or a damaged frame. If the archive can bring
 * an earlier backup to the same position, the two must contain the same rows. This compares a copy of a node's files
 * with the result of applying the journal to an older copy.
 *
 * @module
 */
import type { Command } from 'commander'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import type { Archive, TableChecksums, StoredBackup, DestinationOptions } from '../../../backup/index.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { fieldsOf } from '../../json.ts'
import { restoreClusterDir } from '../../data-dir/restore-cluster.ts'
import { createInterruptSignal } from '../interrupt.ts'
import { examples, printProgress } from '../option.ts'
import { pgBinOption, providePostgres } from '../pg-bin.ts'
import { openArchiveAt, loadBackupModule, keyFileOf, keyOption, toDestinationOptions } from '../backup-destination.ts'

export function addVerify(backup: Command): void {
  backup
    .command('verify')
    .description(
      'test a backup by restoring it into a temporary directory and, if possible, comparing it with an earlier backup recovered to the same position',
    )
    .argument('<place>', 'backup location: a directory or s3://bucket/prefix')
    .argument('[name]', 'name of the backup to verify (default: the newest)')
    .option(
      '--work <dir>',
      'working directory with enough free space for one restored node (default: the system temporary directory)',
    )
    .addOption(keyOption())
    .addOption(pgBinOption())
    .addHelpText(
      'after',
      examples('allwrite backup verify /mnt/backups', 'allwrite backup verify /mnt/backups 20260501T030000Z'),
    )
    .action(async (from: string, name: string | undefined, options: unknown, command: Command) => {
      const { work, pgBin } = fieldsOf(options)
      const workDir = typeof work === 'string' ? resolve(work) : tmpdir()
      process.stdout.write(`${await verify(toDestinationOptions(from, keyFileOf(command)), name, workDir, pgBin)}\n`)
    })
}

interface Workspace {
  readonly work: string
  readonly pgBin: string | undefined
}

/**
 * @returns a summary of the checks that passed
 * @throws AllwriteError with the reason if the backup is invalid
 */
async function verify(
  from: DestinationOptions,
  name: string | undefined,
  work: string,
  pgBin: unknown,
): Promise<string> {
  const { differingTables, gapsText, inspectBackup, latestRestorePoint, requireNoProblems } = await loadBackupModule()
  const archive = await openArchiveAt(from)
  const copy = name === undefined ? archive.copies.at(-1) : archive.copies.find((one) => one.name === name)
  if (copy === undefined) {
    throw new AllwriteError('configuration', `there is no backup ${name ?? ''} in "${from.where}"`, {
      hint: 'Use "allwrite backup list" to see the available backups.',
    })
  }
  printProgress('checking the archived journal')
  requireNoProblems((await inspectBackup(archive, copy, true)).problems)
  printProgress(
    `the archived journal is intact from position ${copy.from} to ${latestRestorePoint(archive, copy)?.position}`,
  )
  for (const gap of archive.gaps) printProgress(`gap between backups: ${gapsText([gap])}`)
  const workDir = { work, pgBin: await providePostgres(pgBin) }
  const signal = createInterruptSignal()
  const found = await contents(archive, copy, copy, workDir, signal)
  const before = archive.copies.slice(0, archive.copies.indexOf(copy))
  const earlier = before.findLast((one) => (latestRestorePoint(archive, one)?.position ?? 0) >= copy.position)
  const reported = `${copy.name} can be restored: ${found.size} tables`
  if (earlier === undefined)
    return `${reported}; not compared, because no earlier backup can be recovered to position ${copy.position}`
  const wrong = differingTables(found, await contents(archive, earlier, copy, workDir, signal))
  if (wrong.length === 0) return `${reported}, identical to the result of replaying the journal on ${earlier.name}`
  throw new AllwriteError(
    'journal_corrupt',
    `${copy.name} differs from the result of replaying the journal on ${earlier.name}`,
    {
      detail: `Tables: ${wrong.join(', ')}.`,
    },
  )
}

/** Returns the contents of the backup `from` after restoring it to the position of the backup `at`. */
async function contents(
  archive: Archive,
  from: StoredBackup,
  at: StoredBackup,
  workDir: Workspace,
  signal: AbortSignal,
): Promise<TableChecksums> {
  const { readTableChecksums } = await loadBackupModule()
  const root = mkdtempSync(join(workDir.work, 'allwrite-verify-'))
  chmodSync(root, 0o711)
  let found: TableChecksums = new Map()
  try {
    await restoreClusterDir(
      {
        target: join(root, 'cluster'),
        nodes: 1,
        pgBin: workDir.pgBin,
        fsync: false,
        onProgress: printProgress,
        async inspect(server) {
          printProgress('reading all rows')
          found = await readTableChecksums(server)
        },
        signal,
      },
      archive,
      { copy: from, to: at.position, endsAt: undefined },
    )
    return found
  } finally {
    rmSync(root, { recursive: true, force: true })
  }
}
