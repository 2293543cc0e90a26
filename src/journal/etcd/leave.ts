/**
 * Turns a machine's copy of a journal in etcd into a standalone journal, after a majority of the machines is
 * permanently lost.
 *
 * The lost machines may have had later entries, so the new journal gets a new identity (file/successor.ts).
 *
 * @module
 */
import { existsSync, renameSync, rmSync } from 'node:fs'
import { dirname } from 'node:path'
import { encodeEntry } from '../../core/entry.ts'
import { AllwriteError } from '../../core/errors.ts'
import { incarnation, position, type Incarnation, type NodeId, type Position } from '../../core/ids.ts'
import { Admissions } from '../admission.ts'
import type { Journal } from '../contract.ts'
import { fenceOthers } from '../fence.ts'
import { nodeDisk } from '../file/disk.ts'
import { openFileJournal } from '../file/local.ts'
import { listSegments, readHeader } from '../file/segment.ts'
import { writeSuccessor } from '../file/successor.ts'
import { isStoppedCleanly, readLocalState } from './local-state.ts'

/** No entry is trimmed: nodes still have to read them. */
const whole = { capBytes: Infinity }

/** The progress of the node from which the cluster continues. It is needed if the copy may have lost its end. */
export interface SurvivorProgress {
  readonly node: NodeId
  /** The position that the node resumes from. */
  readonly held: Position
  /** The highest position that the node has a record of. */
  readonly end: Position
  /** The newest incarnation of each node that it has a record of. */
  readonly incarnations: ReadonlyMap<NodeId, Incarnation>
}

export interface LeaveOptions {
  /** The path to which the old copy is moved. */
  readonly aside: string
  /** The nodes that remain. All others are fenced. */
  readonly members: readonly number[]
  /** True if the directory may hold a follower's or a standalone journal instead. */
  readonly mayBeLocal?: boolean
  /** Called if the journal process did not stop cleanly, with the copy's last position. */
  readonly onUncleanStop: (last: Position) => Promise<SurvivorProgress>
  /** Called before the new journal replaces the copy. */
  readonly onFork: (fork: Fork) => void
}

export interface Fork {
  /** The identity of the new journal, in hexadecimal. */
  readonly identity: string
  /** The last entry that both journals have. */
  readonly position: number
  /** False if the nodes may hold commits after that entry. */
  readonly isExact: boolean
}

/**
 * Resolves when `directory` is a standalone journal. If the process is killed before that, the call can be repeated.
 * @returns the last position of the old cluster that this machine has
 */
export const leaveEtcd = async (directory: string, options: LeaveOptions): Promise<Position> => {
  const own = `${directory}.own`
  // An earlier call was killed between the two renames below.
  if (!existsSync(directory) && existsSync(own)) renameSync(own, directory)
  rmSync(own, { recursive: true, force: true })
  const last = await rewrite(directory, own, options)
  renameSync(directory, options.aside)
  renameSync(own, directory)
  nodeDisk.syncDirectory(dirname(directory))
  return last
}

/** Opens the directory's copy for this process only. A torn end, which was durable only in etcd, is cut off. */
export const openCopy = (directory: string): Promise<Journal> =>
  openFileJournal({ directory, copiedBehind: readLocalState(directory)?.place.position ?? 0, ...whole })

const rewrite = async (from: string, to: string, options: LeaveOptions): Promise<Position> => {
  const { members, onUncleanStop, mayBeLocal = false } = options
  const [oldest] = listSegments(nodeDisk, from)
  if (oldest === undefined) throw new AllwriteError('configuration', `"${from}" holds no journal`)
  const file = nodeDisk.open(oldest, 'read')
  const { header } = await readHeader(file, oldest).finally(() => file.close())
  await using copy = await openCopy(from)
  const { last } = await copy.tail()
  // A local journal syncs each entry before a node can read it.
  const isComplete = isStoppedCleanly(from) || (mayBeLocal && readLocalState(from) === undefined)
  const lost = isComplete ? undefined : await onUncleanStop(last)
  const before = Admissions.restore(header.nodes)
  let { first } = header
  // A node without data may replay a journal that starts at position 1, and would then lack the commits of the lost end.
  if (lost !== undefined && first === 1 && Math.min(lost.held, last) >= 1) {
    for await (const [entry] of copy.read(position(1), { to: position(1) })) before.accept(entry!.id, entry!.position)
    first = 2
  }
  const entries = last < first ? [] : copy.read(position(first), { to: last })
  const identity = await writeSuccessor({ directory: to, first, before: before.snapshot(), entries })
  await using journal = await openFileJournal({ directory: to, ...whole })
  if (lost !== undefined) await skipLostEnd(journal, lost)
  await fenceOthers(journal, members)
  options.onFork({ identity, position: last, isExact: isComplete })
  return position(Math.max(last, lost?.held ?? 0))
}

/** Appends entries that change no data, so that no position or incarnation that the node remembers is reused. */
const skipLostEnd = async (journal: Journal, { node, end, incarnations }: SurvivorProgress): Promise<void> => {
  const { nodes } = await journal.tail()
  const fence = async (fenced: NodeId): Promise<Incarnation> => {
    const newest = Math.max(nodes.get(fenced)?.incarnation ?? 0, incarnations.get(fenced) ?? 0)
    const id = { node: fenced, incarnation: incarnation(newest + 1), number: 0 }
    await journal.append(id, encodeEntry({ kind: 'fence', ...id }))
    return id.incarnation
  }
  for (const other of incarnations.keys()) if (other !== node) await fence(other)
  const own = { node, incarnation: await fence(node) }
  const { last } = await journal.tail()
  // Releasing a reservation that does not exist has no effect.
  const fillers = Array.from({ length: Math.max(0, end - last) }, (_, at) => ({ ...own, number: at + 1 }))
  await Promise.all(fillers.map((id) => journal.append(id, encodeEntry({ kind: 'hold', scope: 'none', ...id }))))
}
