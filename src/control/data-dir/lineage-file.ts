/**
 * The lineage in a data directory.
 *
 *     DIR/lineage.json         the history up to the start of this machine's generation
 *     DIR/lineage.next.json    the same for a recovery in progress; valid once the journal has its identity
 *     DIR/superseded.json      the later generation that this machine has met; while it exists, the machine does not serve
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { findAncestor, generationStart, identityOf, unforkedHistory } from '../../backup/history/history.ts'
import { AllwriteError } from '../../core/errors.ts'
import { readIdentity } from '../../journal/regions/history.ts'
import { pathsOf } from './cluster-dir.ts'
import { readJsonAs, writeJson } from '../json.ts'
import { readRegistry } from './registry-file.ts'
import { isFailover, type Epoch } from '../model/epochs.ts'
import { readRegionState } from './region-file.ts'
import { lineageSchema, stemOf, supersededText, type Lineage } from '../model/lineage.ts'

const filesOf = (dir: string) => ({
  own: join(dir, 'lineage.json'),
  next: join(dir, 'lineage.next.json'),
  later: join(dir, 'superseded.json'),
})

const readStored = (dir: string): Lineage | undefined => readJsonAs(lineageSchema, filesOf(dir).own)

/** Stores the lineage without the failovers of its generation, which the registry has. */
export const writeLineage = (dir: string, lineage: Lineage): void =>
  writeJson(filesOf(dir).own, findAncestor(lineage, generationStart(lineage).identity)!)

export const writeNextLineage = (dir: string, lineage: Lineage): void => writeJson(filesOf(dir).next, lineage)

/** Returns the history of the generation that began with the journal `identity`, including the failovers in `epochs`. */
export function historyFrom(dir: string, identity: string, epochs: readonly Epoch[] = []): Lineage {
  const stored = readStored(dir)
  const start = stored !== undefined && identityOf(stored) === identity ? stored : unforkedHistory(identity)
  if (epochs[0]?.identity !== identity) return start
  const failovers = epochs
    .filter(isFailover)
    .map((one) => ({ identity: one.identity, after: one.after, region: one.region }))
  return { branches: [...start.branches, ...failovers], epoch: epochs.at(-1)!.number, machine: epochs.at(-1)!.machine }
}

/** Returns undefined if the machine has never run its journal with this release. */
export function readLineage(dir: string): Lineage | undefined {
  const stored = readStored(dir)
  return stored && historyFrom(dir, identityOf(stored), readRegionState(dir)?.epochs)
}

/**
 * Makes the stored lineage match the journal, which must have started at least once. That completes a recovery, and gives a
 * cluster without a stored lineage its ID. All machines derive the same one.
 */
export async function settleLineage(dir: string): Promise<Lineage | undefined> {
  const files = filesOf(dir)
  const [journal, next] = [await readIdentity(pathsOf(dir).journal), readJsonAs(lineageSchema, files.next)]
  if (next !== undefined && identityOf(next) === journal) {
    writeLineage(dir, next)
    rmSync(files.later, { force: true })
  }
  rmSync(files.next, { force: true })
  const stored = readStored(dir)
  const origin = readRegistry(dir)?.epochs?.[0]?.identity ?? journal
  const isCurrent = stored !== undefined && [journal, origin].some((one) => one?.startsWith(stemOf(identityOf(stored))))
  if (origin !== undefined && !isCurrent) writeLineage(dir, unforkedHistory(origin))
  return readLineage(dir)
}

export const readLaterGeneration = (dir: string): Lineage | undefined => readJsonAs(lineageSchema, filesOf(dir).later)

export const recordLaterGeneration = (dir: string, later: Lineage): void => writeJson(filesOf(dir).later, later)

/** Returns the error with which a superseded machine refuses to run. */
export const supersededError = (later: Lineage): AllwriteError =>
  new AllwriteError('configuration', supersededText(later), {
    detail: '"allwrite lost" lists the commits that only this machine has.',
    hint: 'To rejoin, start this machine with its peer list, or run the command that "allwrite token" prints on the recovered cluster. Its data is then moved aside. If that generation is lost, see "allwrite recover".',
  })
