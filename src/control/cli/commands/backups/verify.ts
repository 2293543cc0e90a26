/**
 * `allwrite backup verify`: restores a backup into a temporary directory and checks its contents.
 *
 * It first reads the archived journal after the backup, and fails on a gap or a damaged frame. It then replays that
 * journal to its end. If the archive can bring an earlier backup to this backup's position, the two must contain the
 * same rows there. This compares a copy of a node's files with the result of applying the journal to an older copy.
 *
 * @module
 */
import type { Command } from 'commander'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import type { Archive, TableChecksums, StoredBackup } from '../../../../backup/index.ts'
import { AllwriteError } from '../../../../core/errors.ts'
import type { Position } from '../../../../core/ids.ts'
import { fieldsOf } from '../../../json.ts'
import { restoreClusterDir } from '../../../data-dir/restore-cluster.ts'
import { createInterruptSignal, printProgress } from '../../../terminal.ts'
import { examples } from '../../option.ts'
import { pgBinOption, providePostgres } from '../../pg-bin.ts'
import {
  openArchiveAt,
  loadBackupModule,
  keyFileOf,
  historyOption,
  keyOption,
  toDestinationOptions,
} from '../../backup-destination.ts'
import { formatRestoreCommand, type ArchiveSource } from '../../../peers/destination.ts'

export function addVerify(backup: Command): void {
  backup
    .command('verify')
    .description(
      'test a backup by restoring it into a temporary directory, replaying the archived journal to its end and, if possible, comparing it with an earlier backup recovered to the same position',
    )
    .argument('<place>', 'backup location: a directory or s3://bucket/prefix')
    .argument('[name]', 'name of the backup to verify (default: the newest)')
    .option(
      '--work <dir>',
      'working directory with enough free space for one restored node (default: the system temporary directory)',
    )
    .addOption(historyOption())
    .addOption(keyOption())
    .addOption(pgBinOption())
    .addHelpText(
      'after',
      examples('allwrite backup verify /mnt/backups', 'allwrite backup verify /mnt/backups 20260501T030000Z'),
    )
    .action(async (from: string, name: string | undefined, options: unknown, command: Command) => {
      const { work, history, pgBin } = fieldsOf(options)
      const workDir = typeof work === 'string' ? resolve(work) : tmpdir()
      const source = toDestinationOptions(from, keyFileOf(command), history)
      process.stdout.write(`${await verify(source, name, workDir, pgBin)}\n`)
    })
}

interface Workspace {
  readonly archive: Archive
  /** The command that hints suggest for a restore. */
  readonly command: string
  readonly signal: AbortSignal
  readonly work: string
  readonly pgBin: string | undefined
}

/**
 * @returns a summary of the checks that passed
 * @throws AllwriteError with the reason if the backup is invalid
 */
async function verify(from: ArchiveSource, name: string | undefined, work: string, pgBin: unknown): Promise<string> {
  const { gapsText, inspectBackup, latestRestorePoint, requireNoProblems } = await loadBackupModule()
  const archive = await openArchiveAt(from)
  const copy = name === undefined ? archive.copies.at(-1) : archive.copies.find((one) => one.name === name)
  if (copy === undefined) {
    throw new AllwriteError('configuration', `there is no backup ${name ?? ''} in "${from.where}"`, {
      hint: 'Use "allwrite backup list" to see the available backups.',
    })
  }
  printProgress('checking the archived journal')
  requireNoProblems((await inspectBackup(archive, copy, true)).problems)
  const end = latestRestorePoint(archive, copy)?.position ?? copy.position
  printProgress(
    end < copy.from
      ? `no journal has been archived after the backup, which is at position ${copy.position}`
      : `the archived journal is intact from position ${copy.from} to ${end}`,
  )
  for (const gap of archive.gaps) printProgress(`gap between backups: ${gapsText([gap])}`)
  const binaries = { pgBin: await providePostgres(pgBin) }
  const command = formatRestoreCommand('restore', from, 'DIR', binaries)
  const workspace = { ...binaries, work, archive, command, signal: createInterruptSignal() }
  const before = archive.copies.slice(0, archive.copies.indexOf(copy))
  const earlier = before.findLast((one) => (latestRestorePoint(archive, one)?.position ?? 0) >= copy.position)
  const reported = ({ size }: TableChecksums): string =>
    `${copy.name} can be restored up to position ${end}: ${size} tables`
  if (earlier === undefined) {
    const atEnd = await readContents(workspace, copy, end)
    return `${reported(atEnd)}; not compared, because no earlier backup can be recovered to position ${copy.position}`
  }
  const atBackup = await readContents(workspace, copy, copy.position)
  const failure = await compare(workspace, copy, atBackup, earlier)
  const atEnd = end === copy.position ? atBackup : await readContents(workspace, copy, end)
  if (failure === undefined)
    return `${reported(atEnd)}, identical to the result of replaying the journal on ${earlier.name}`
  printProgress(`${reported(atEnd)}, but the earlier backup ${earlier.name} cannot be recovered to it`)
  throw failure
}

/**
 * Recovers an earlier backup to the position of `copy`, and compares it with `found`.
 * @returns the error if the journal cannot be applied to the earlier backup, which does not affect a restore of `copy`
 * @throws AllwriteError journal_corrupt if the rows differ
 */
async function compare(
  workspace: Workspace,
  copy: StoredBackup,
  found: TableChecksums,
  earlier: StoredBackup,
): Promise<AllwriteError | undefined> {
  const { differingTables, UnrestorableError } = await loadBackupModule()
  let wrong: readonly string[]
  try {
    wrong = differingTables(found, await readContents(workspace, earlier, copy.position))
  } catch (thrown) {
    if (thrown instanceof UnrestorableError) return thrown
    throw thrown
  }
  if (wrong.length === 0) return undefined
  throw new AllwriteError(
    'journal_corrupt',
    `${copy.name} differs from the result of replaying the journal on ${earlier.name}`,
    { detail: `Tables: ${wrong.join(', ')}.` },
  )
}

/** Returns the contents of a backup after restoring it to a position. */
async function readContents(
  { archive, command, work, pgBin, signal }: Workspace,
  copy: StoredBackup,
  to: Position,
): Promise<TableChecksums> {
  const { withFreeSpace } = await loadBackupModule()
  const root = mkdtempSync(join(work, 'allwrite-verify-'))
  chmodSync(root, 0o711)
  let found: TableChecksums = new Map()
  const onChecksums = (checksums: TableChecksums): void => void (found = checksums)
  const options = {
    target: join(root, 'cluster'),
    nodes: 1,
    pgBin,
    fsync: false,
    onProgress: printProgress,
    onChecksums,
  }
  try {
    await withFreeSpace(work, copy.dataBytes, async (shortage) => {
      const linked = AbortSignal.any([signal, shortage])
      return await restoreClusterDir({ ...options, signal: linked }, archive, { copy, to }, command)
    })
    return found
  } finally {
    rmSync(root, { recursive: true, force: true })
  }
}
