/**
 * The histories of a cluster's journal. A regional failover or a recovery starts a new history, which shares the entries up to
 * the fork with the previous one. Pure.
 *
 * @module
 */
import * as v from 'valibot'
import { listOf, text, wholeNumber } from '../../core/json-schema.ts'

const recoverySchema = v.object({
  /** The generation that begins here. A new cluster is in generation 1. */
  generation: wholeNumber,
  /** The last position whose entry was kept. `after` is 0 instead if the data may also hold later commits. */
  position: wholeNumber,
  /** Unix time. */
  ms: wholeNumber,
  /** The IDs of the machines before `allwrite recover`. They identify one that returns without a stored lineage. */
  formerMachines: v.exactOptional(listOf(v.string())),
  /** The value of `--restore-time`, if that has started the generation. */
  restoreTime: v.exactOptional(v.string()),
})

const branchSchema = v.object({
  /** The journal's identity, in hexadecimal. */
  identity: text,
  /** The last position that the branch shares with the previous one, or 0 for the first. */
  after: wholeNumber,
  /** The region that took over. */
  region: v.string(),
  /** Set if `allwrite recover` or `--restore-from` started the branch, and not a failover. */
  recovery: v.exactOptional(recoverySchema),
})

export const historySchema = v.object({
  /** The cluster's first journal, and then one branch for each failover and recovery that led to this history. */
  branches: v.pipe(
    listOf(branchSchema),
    v.check((branches) => branches.length > 0, 'must not be empty'),
  ),
  /** The latest known epoch of this history, and the machine that started it. They decide between rival failovers. */
  epoch: wholeNumber,
  machine: wholeNumber,
})

export type History = v.InferOutput<typeof historySchema>

export type Branch = History['branches'][number]

/** Returns the branch with which the history's generation began. */
export const generationStart = ({ branches }: History): Branch =>
  branches.findLast(({ recovery }) => recovery !== undefined) ?? branches[0]!

export const generationOf = (history: History): number => generationStart(history).recovery?.generation ?? 1

/** Returns the history of a journal for which no failover is known. */
export const unforkedHistory = (identity: string): History => ({
  branches: [{ identity, after: 0, region: '' }],
  epoch: 0,
  machine: 0,
})

export const identityOf = ({ branches }: History): string => branches.at(-1)!.identity

/** Returns the short name that messages and `--history` use. A failover changes only the second half of an identity. */
export const historyName = (history: History): string => identityOf(history).slice(-8)

/** Returns the history from which `history` descends, or that it is, if one has this identity. */
export const findAncestor = (history: History, identity: string): History | undefined => {
  const at = history.branches.findIndex((branch) => branch.identity === identity)
  return at < 0 ? undefined : { ...unforkedHistory(identity), branches: history.branches.slice(0, at + 1) }
}

/** Returns the branches that only one of two histories has. */
export const forksBetween = (one: History, other: History): readonly Branch[] => [
  ...one.branches.filter(({ identity }) => findAncestor(other, identity) === undefined),
  ...other.branches.filter(({ identity }) => findAncestor(one, identity) === undefined),
]

/** Returns the last position that two histories have in common, or Infinity if they are the same. */
export const sharedUntil = (one: History, other: History): number =>
  Math.min(...forksBetween(one, other).map(({ after }) => after))

/** Sorts the surviving history last. Within a generation, the order is the one in which machines adopt registries (control/model/epochs.ts). */
export const compareHistories = (one: History, other: History): number =>
  generationOf(one) - generationOf(other) ||
  (generationStart(one).recovery?.ms ?? 0) - (generationStart(other).recovery?.ms ?? 0) ||
  one.branches.length - other.branches.length ||
  one.epoch - other.epoch ||
  other.machine - one.machine ||
  Number(identityOf(one) > identityOf(other)) - Number(identityOf(one) < identityOf(other))
