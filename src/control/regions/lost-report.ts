/**
 * `allwrite region lost`: prints the transactions in `DIR/lost` (lost-directory.ts). It also works when the cluster is down.
 *
 * @module
 */
import { existsSync, readdirSync } from 'node:fs'
import { resolve } from 'node:path'
import { readCatalog, type Catalog } from '../../backup/lost/catalog.ts'
import { jsonFormat, listFormat, sqlFormat } from '../../backup/lost/formats.ts'
import { readLostTransactions } from '../../backup/lost/read.ts'
import { AllwriteError } from '../../core/errors.ts'
import { firstDatabase, parseNodeName } from '../../core/ids.ts'
import { openFileJournal } from '../../journal/file/local.ts'
import { database } from '../config/options.ts'
import { readClusterFile, readSecrets } from '../data-dir/cluster-dir.ts'
import { findSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { readJson } from '../json.ts'
import { lostPaths, lostRoot, type LostManifest } from './lost-directory.ts'

const formats = { list: listFormat, json: jsonFormat, sql: sqlFormat } as const

export interface LostReportOptions {
  readonly format: keyof typeof formats
  readonly write: (text: string) => void
  readonly warn: (text: string) => void
}

/** @throws AllwriteError configuration if the directory contains no cluster, or the lost entries cannot be read */
export async function reportLostTransactions(data: string, { format, write, warn }: LostReportOptions): Promise<void> {
  const dir = resolve(data)
  const [file, secrets] = [readClusterFile(dir), readSecrets(dir)]
  if (file === undefined || secrets === undefined) {
    throw new AllwriteError('configuration', `there is no cluster in "${dir}"`, {
      hint: 'Specify the data directory of a machine of the old primary region with --data.',
    })
  }
  const manifests = readManifests(dir, warn)
  const runtime = manifests.length === 0 ? undefined : findSocketDir(dir)
  const socketDirs = runtime === undefined ? [] : file.members.map(socketsIn(runtime).node)
  const catalog = await readCatalog({ socketDirs, database, agentSecret: secrets.agentSecret })
  if (catalog === undefined && manifests.length > 0)
    warn('no node of this machine is running, so other databases are shown by OID and --sql includes generated columns')
  const output = formats[format](write, catalog ?? firstDatabaseOnly)
  for (const { epoch, region, after, last, survivingNodes } of manifests) {
    const paths = lostPaths(dir, epoch)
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
    const nodes = readdirSync(paths.root).flatMap((name) => parseNodeName(name) ?? [])
    const source = { journal, after, certificationLogs: nodes.map(paths.certificationResults) }
    await readLostTransactions(source, output.beginEpoch({ epoch, region, after, last, trimmed, survivingNodes }))
    output.endEpoch()
  }
  output.end()
}

const firstDatabaseOnly: Catalog = new Map([[firstDatabase, { name: database, generatedColumns: new Set() }]])

function readManifests(dir: string, warn: (text: string) => void): readonly LostManifest[] {
  const names = existsSync(lostRoot(dir)) ? readdirSync(lostRoot(dir)) : []
  const epochs = names.filter((name) => /^\d+$/.test(name)).map(Number)
  return epochs
    .toSorted((one, other) => one - other)
    .flatMap((epoch) => {
      const { manifest, root } = lostPaths(dir, epoch)
      const fields = readJson(manifest)
      if (fields === undefined) warn(`"${root}" is incomplete and is not listed`)
      else if (fields['version'] !== 1)
        throw new AllwriteError('configuration', `${manifest} was written by a newer version of Allwrite`)
      return fields === undefined ? [] : (fields as unknown as LostManifest)
    })
}
