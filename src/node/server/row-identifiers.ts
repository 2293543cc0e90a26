/**
 * Separates a server's `xmin` values from those of all other servers (ADR 115). The data of every node begins as a copy,
 * so the same values would otherwise soon name different row versions. The copy skips a random number of transaction
 * IDs, once.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { NodeId } from '../../core/ids.ts'
import { ensureOwned, serverIdentity, skipXids, type PostgresBinaries } from '../../postgres/index.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'

const skippedXidsMin = 2 ** 20
/** A third of the default autovacuum_freeze_max_age, so that a new copy does not begin with a vacuum of all tables. */
const skippedXidsMax = 2 ** 26

/**
 * Prepares the data directory of a stopped server. If the IDs cannot be skipped now, the next start tries again. A
 * donor's copy must have been adopted, because its lineage ends at the first unused ID (RULES 3).
 */
export async function separateRowIdentifiers(binaries: PostgresBinaries, dataDir: string, node: NodeId): Promise<void> {
  const ownerFile = join(dataDir, 'allwrite_node')
  if (existsSync(ownerFile) && Number(readFileSync(ownerFile, 'latin1')) === node) return
  if (await skipXids(binaries, dataDir, randomInt(skippedXidsMin, skippedXidsMax)))
    replaceFileSync(ownerFile, `${node}\n`, { beforeRename: (path) => ensureOwned(path, serverIdentity()) })
}
