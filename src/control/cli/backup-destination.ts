/**
 * Parsing of the backup destination, shared by all commands that take one.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import type { Archive, RestoreTarget } from '../../backup/index.ts'
import { historyName } from '../../backup/history/history.ts'
import { fieldsOf } from '../json.ts'
import { printProgress } from '../terminal.ts'
import type { ArchiveSource } from '../peers/destination.ts'

/** Loads the backup module lazily, because most commands do not need it. */
export const loadBackupModule = () => import('../../backup/index.ts')

export const keyOption = (): Option =>
  new Option('--key-file <file>', 'file that contains the backup encryption key').env('ALLWRITE_BACKUP_KEY_FILE')

export const historyOption = (): Option =>
  new Option(
    '--history <name>',
    'read a history that a failover or a recovery abandoned (default: the surviving history)',
  )

/** Returns `--key-file` for a subcommand of `backup`. The parent command has the same option and consumes it first. */
export const keyFileOf = (command: Command): unknown => fieldsOf(command.optsWithGlobals())['keyFile']

export const toDestinationOptions = (where: unknown, keyFile: unknown, history?: unknown): ArchiveSource => ({
  history: typeof history === 'string' ? history : undefined,
  where: String(where),
  keyFile: typeof keyFile === 'string' && keyFile !== '' ? keyFile : undefined,
})

/** Reads the current contents of a backup destination. If a failover has forked its history, prints what is abandoned. */
export async function openArchiveAt(from: ArchiveSource, wanted?: RestoreTarget): Promise<Archive> {
  const { chooseHistory, openDestination, readArchive, requireNoDoubt } = await loadBackupModule()
  const chosen = await chooseHistory(
    await openDestination(from),
    from.history,
    wanted?.kind === 'time' ? wanted.ms : undefined,
  )
  if (wanted?.kind === 'end' && from.history === undefined)
    requireNoDoubt(chosen, `add --history ${historyName(chosen.history)}, or specify a position or a time`)
  for (const notice of chosen.notices) printProgress(notice)
  return readArchive(chosen.destination)
}
