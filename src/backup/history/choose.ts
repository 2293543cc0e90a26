/**
 * Chooses the history that a reader of a destination sees, and describes the parts that it omits.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { listBackups } from '../archive/catalog.ts'
import { listFrames } from '../archive/journal-archive.ts'
import type { Destination } from '../destination/destination.ts'
import { generationStart, historyName, sharedUntil, type History } from './history.ts'
import { findSilentRegions } from './regions.ts'
import { readHistories, type StoredHistory } from './stored.ts'
import { viewHistory } from './view.ts'

export interface ChosenHistory {
  readonly destination: Destination
  readonly history: History
  /** Messages for the user. There are none unless there was, or may have been, a failover or a recovery. */
  readonly notices: readonly string[]
  /** Set if the destination cannot know whether a failover has abandoned the history. It gives the reason. */
  readonly doubt?: string
}

/**
 * @param name the history to read. By default, it is the surviving one.
 * @param atMs if set, recoveries after this Unix time do not count, so that a restore to a wrong time can be corrected
 * @throws AllwriteError configuration if the destination contains no archive, or no such history
 */
export const chooseHistory = async (root: Destination, name?: string, atMs = Infinity): Promise<ChosenHistory> => {
  const all = await readHistories(root)
  const surviving = all.at(-1)!
  const current = all.findLast((one) => (generationStart(one).recovery?.ms ?? 0) <= atMs) ?? surviving
  const chosen = name === undefined ? current : all.find((one) => historyName(one) === name)
  if (chosen === undefined) {
    throw new AllwriteError('configuration', `there is no history "${name}" in "${root.name}"`, {
      detail: `The destination contains ${all.map(historyName).join(', ')}.`,
    })
  }
  const destination = viewHistory(all, chosen)
  if (chosen !== surviving)
    return { destination, history: chosen, notices: [`warning: ${abandonedText(chosen, surviving)}`] }
  const abandoned = await Promise.all(all.slice(0, -1).map((one) => describeAbandoned(one, surviving)))
  const { region, after, recovery } = surviving.branches.at(-1)!
  const cause = recovery ? `the recovery to generation ${recovery.generation}` : `the failover to region "${region}"`
  const using = `using history ${historyName(surviving)}, which ${cause} started after position ${recovery?.position ?? after}`
  const notices = all.length === 1 ? [] : [using, ...abandoned.flat()]
  const silent = await findSilentRegions(root, surviving)
  if (silent.length === 0) return { destination, history: chosen, notices }
  const doubt = `region "${silent.join('" or "')}" does not write to this destination; if the cluster has failed over to it, the archive may end with abandoned commits, and lacks all later ones`
  return { destination, history: chosen, notices: [...notices, `warning: ${doubt}`], doubt }
}

/**
 * Rejects a restore to the end of a history that may have been abandoned.
 * @param override tells the user how to restore it anyway
 * @throws AllwriteError configuration
 */
export const requireNoDoubt = ({ destination, doubt }: ChosenHistory, override: string): void => {
  if (doubt === undefined) return
  throw new AllwriteError('configuration', `cannot tell whether "${destination.name}" has the surviving history`, {
    detail: `The ${doubt}.`,
    hint: `After a failover, restore the backups of the new primary region. To restore these, ${override}.`,
  })
}

const causeOf = (history: History, surviving: History): string =>
  generationStart(history).identity === generationStart(surviving).identity ? 'a failover' : 'a recovery'

export const abandonedText = (history: History, surviving: History): string =>
  `${causeOf(history, surviving)} abandoned history ${historyName(history)} after position ${sharedUntil(history, surviving)}; the cluster continued with history ${historyName(surviving)}`

const describeAbandoned = async (history: StoredHistory, surviving: History): Promise<readonly string[]> => {
  const until = sharedUntil(history, surviving)
  const backups = (await listBackups(history.objects)).filter(({ position }) => position > until)
  const end = (await listFrames(history.objects)).reduce((highest, { last }) => Math.max(highest, last), 0)
  const parts = [
    ...(end > until ? [`positions ${until + 1} to ${end}`] : []),
    ...backups.map(({ name }) => `backup ${name}`),
  ]
  if (parts.length === 0) return []
  const name = historyName(history)
  return [
    `abandoned by ${causeOf(history, surviving)}: ${parts.join(', ')} of history ${name}; to read that history, add --history ${name}`,
  ]
}
