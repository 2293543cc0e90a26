/**
 * The histories of a cluster's journal. A regional failover starts a new history, which shares the entries up to the fork with
 * the previous one. Pure.
 *
 * @module
 */
import * as v from 'valibot'
import { listOf, text, wholeNumber } from '../../core/json-schema.ts'

const branchSchema = v.object({
  /** The journal's identity, in hexadecimal. */
  identity: text,
  /** The last position that the branch shares with the previous one, or 0 for the first. */
  after: wholeNumber,
  /** The region that took over. */
  region: v.string(),
})

export const historySchema = v.object({
  /** The cluster's first journal, and then one branch for each failover that led to this history. */
  branches: v.pipe(
    listOf(branchSchema),
    v.check((branches) => branches.length > 0, 'must not be empty'),
  ),
  /** The latest known epoch of this history, and the machine that started it. They decide between rival failovers. */
  epoch: wholeNumber,
  machine: wholeNumber,
})

export type History = v.InferOutput<typeof historySchema>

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

/** Returns the last position that two histories have in common, or Infinity if they are the same. */
export const sharedUntil = (one: History, other: History): number => {
  const forksOf = ({ branches }: History, { branches: theirs }: History): readonly number[] =>
    branches.filter(({ identity }) => !theirs.some((branch) => branch.identity === identity)).map(({ after }) => after)
  return Math.min(...forksOf(one, other), ...forksOf(other, one))
}

/** Sorts the surviving history last. The order is the one in which machines adopt registries (control/regions/epochs.ts). */
export const compareHistories = (one: History, other: History): number =>
  one.branches.length - other.branches.length ||
  one.epoch - other.epoch ||
  other.machine - one.machine ||
  Number(identityOf(one) > identityOf(other)) - Number(identityOf(one) < identityOf(other))
