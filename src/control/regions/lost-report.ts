/**
 * `allwrite lost`: prints the transactions in `DIR/lost` (lost-directory.ts), and those that a removed or superseded machine still has in its
 * journal, even after its move to `DIR/removed`. It also works when the cluster is down.
 *
 * @module
 */
import { existsSync, readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { readCatalog, type Catalog } from '../../backup/lost/catalog.ts'
import { jsonFormat, listFormat } from '../../backup/lost/formats.ts'
import { readLostTransactions } from '../../backup/lost/read.ts'
import { sqlFormat } from '../../backup/lost/script.ts'
import { certificationLogFile } from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { firstDatabase, parseNodeName } from '../../core/ids.ts'
import { openFileJournal } from '../../journal/file/local.ts'
import { readIdentity, readLastPosition } from '../../journal/regions/history.ts'
import { database } from '../config/options.ts'
import { pathsOf, readClusterFile, readSecrets, removedMachineDirs } from '../data-dir/cluster-dir.ts'
import { findSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { readJson } from '../json.ts'
import { readRegistry } from '../data-dir/registry-file.ts'
import { isRemoved } from '../members/revocation.ts'
import { currentEpoch, regionOf } from '../model/epochs.ts'
import { readRegionState } from '../data-dir/region-file.ts'
import { lostPaths, lostRoot, type LostManifest } from '../data-dir/lost-directory.ts'
import { findFork } from '../model/region-protocol.ts'
import { generationOf, keptUntil } from '../model/lineage.ts'
import { readLaterGeneration, readLineage } from '../data-dir/lineage-file.ts'

const formats = { list: listFormat, json: jsonFormat, sql: sqlFormat } as const

/** The lost entries of one epoch, and where they are. */
interface LostEntries extends Omit<LostManifest, 'version' | 'time'> {
  readonly generation?: number
  readonly journal: string
  readonly certificationLogs: readonly string[]
}

export interface LostReportOptions {
  readonly format: keyof typeof formats
  readonly write: (text: string) => void
  readonly warn: (text: string) => void
}

/**
 * @throws AllwriteError configuration if the directory contains no cluster, or the lost entries cannot be read; unavailable
 * if the running machine has moved them meanwhile, so that the report may be incomplete
 */
export async function reportLostTransactions(data: string, options: LostReportOptions): Promise<void> {
  const dir = resolve(data)
  const before = listMovedFiles(dir)
  await writeReport(dir, options).finally(() => {
    if (listMovedFiles(dir) === before) return
    throw new AllwriteError('unavailable', 'this machine moved its data while the report was being written', {
      hint: 'Discard the output, and run the command again.',
    })
  })
}

const listMovedFiles = (dir: string): string =>
  JSON.stringify([lostRoot(dir), ...removedMachineDirs(dir)].map((path) => existsSync(path) && readdirSync(path)))

async function writeReport(dir: string, { format, write, warn }: LostReportOptions): Promise<void> {
  const [file, secrets] = [readClusterFile(dir), readSecrets(dir)]
  const removed = removedMachineDirs(dir)
  if (file === undefined && removed.length === 0) {
    throw new AllwriteError('configuration', `there is no cluster in "${dir}"`, {
      hint: 'Specify the data directory of a machine that was lost with --data.',
    })
  }
  const manifests: LostEntries[] = []
  for (const machineDir of [...removed, dir])
    manifests.push(
      ...readManifests(machineDir, warn),
      ...((await findSuperseded(machineDir, warn)) ?? (await findInOwnJournal(machineDir, warn))),
    )
  if (manifests.length === 0 && file?.machine !== undefined && readLaterGeneration(dir) === undefined)
    warn(
      'this machine knows of no recovery since it joined; if there was one, start it first, so that it learns of that',
    )
  const runtime = manifests.length === 0 ? undefined : findSocketDir(dir)
  const socketDirs = runtime === undefined || file === undefined ? [] : file.members.map(socketsIn(runtime).node)
  const catalog = secrets && (await readCatalog({ socketDirs, database, agentSecret: secrets.agentSecret }))
  if (catalog === undefined && manifests.length > 0)
    warn('no node of this machine is running, so other databases are shown by OID')
  const output = formats[format](write, catalog ?? firstDatabaseOnly)
  for (const { epoch, region, generation, after, last, survivingNodes, certificationLogs, ...paths } of manifests) {
    await using journal = await openFileJournal({
      directory: paths.journal,
      copiedBehind: 0,
      capBytes: Infinity,
      retainBytes: Infinity,
    })
    const { first, last: stored } = await journal.tail()
    if (stored < last) {
      throw new AllwriteError('journal_corrupt', `the journal in "${paths.journal}" ends at position ${stored}`, {
        detail: `It should end at position ${last}.`,
      })
    }
    const trimmed = first > after + 1 ? { from: after + 1, to: first - 1 } : null
    const source = { journal, after, certificationLogs }
    await readLostTransactions(
      source,
      output.beginEpoch({ epoch, region, ...(generation && { generation }), after, last, trimmed, survivingNodes }),
    )
    output.endEpoch()
  }
  output.end()
}

const firstDatabaseOnly: Catalog = new Map([[firstDatabase, { name: database }]])

function readManifests(dir: string, warn: (text: string) => void): readonly LostEntries[] {
  const names = existsSync(lostRoot(dir)) ? readdirSync(lostRoot(dir)) : []
  const epochs = names.filter((name) => /^\d+$/.test(name)).map(Number)
  return epochs
    .toSorted((one, other) => one - other)
    .flatMap((epoch) => {
      const { manifest, root, journal, certificationResults } = lostPaths(dir, epoch)
      const fields = readJson(manifest)
      if (fields === undefined) warn(`"${root}" is incomplete and is not listed`)
      else if (fields['version'] !== 1)
        throw new AllwriteError('configuration', `${manifest} was written by a newer version of Allwrite`)
      const nodes = readdirSync(root).flatMap((name) => parseNodeName(name) ?? [])
      const certificationLogs = nodes.map(certificationResults)
      return fields === undefined ? [] : { ...(fields as unknown as LostManifest), journal, certificationLogs }
    })
}

/** Returns undefined unless a recovery has superseded the machine. */
async function findSuperseded(dir: string, warn: (text: string) => void): Promise<readonly LostEntries[] | undefined> {
  const [file, own, later] = [readClusterFile(dir), readLineage(dir), readLaterGeneration(dir)]
  if (file === undefined || own === undefined || later === undefined) return undefined
  const { journal, node } = pathsOf(dir)
  const { position: after, isExact } = keptUntil(own, later)
  const last = (await readIdentity(journal)) === undefined ? 0 : await readLastPosition(journal)
  if (last <= after) return []
  if (!isExact) warn('the cluster was recovered after a crash, so it may have kept the first of these transactions')
  const certificationLogs = file.members.map((member) => join(node(member), certificationLogFile))
  const origin = { epoch: own.epoch || 1, region: regionOf(file), generation: generationOf(own) }
  return [{ ...origin, after, last, survivingNodes: [], journal, certificationLogs }]
}

/** A removed machine never enters the new epoch, so it does not move its journal. */
async function findInOwnJournal(dir: string, warn: (text: string) => void): Promise<readonly LostEntries[]> {
  const [file, registry] = [readClusterFile(dir), readRegistry(dir)]
  if (file === undefined || registry?.epochs === undefined) return []
  const { journal, node } = pathsOf(dir)
  const local = readRegionState(dir) ?? { epochs: registry.epochs.slice(0, 1) }
  const stored = isRemoved(registry, file.machine) ? await readIdentity(journal) : undefined
  const fork = stored === undefined ? undefined : findFork(stored, local, registry)
  if (fork === undefined) {
    if (!isRemoved(registry, file.machine) && currentEpoch(registry).region === regionOf(file))
      warn(
        'this machine still assumes that its region is the primary; if there was a failover, let it reach the other region first',
      )
    return []
  }
  const last = await readLastPosition(journal)
  if (last <= fork.after) return []
  const { number: epoch, region } = local.epochs.at(-1)!
  const certificationLogs = file.members.map((member) => join(node(member), certificationLogFile))
  return [
    { epoch, region, after: fork.after, last, survivingNodes: fork.survivingNodes ?? [], journal, certificationLogs },
  ]
}
