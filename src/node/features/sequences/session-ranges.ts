/**
 * A session thread's view of the node's sequence ranges. It remembers the names that need no preparation, so that an ordinary
 * INSERT makes no call to the main thread.
 *
 * @module
 */
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { serviceKey, type ThreadHost } from '../../feature-api.ts'
import { namesMax, type ActiveRanges } from './active-range.ts'
import { findAllocatingNames } from './allocation-scan.ts'
import { reportEveryMs } from './claims.ts'
import type { SessionSequences } from './session.ts'

export const rangeNumbers = [
  // Increases when a sequence changes, or its active range arrives by a claim or leaves.
  'generation',
  // The number of range switches in progress, and the performance.now() time after the last one, in µs.
  'switches',
  'switchedUs',
] as const

export interface RangesService extends Required<Pick<SessionSequences, 'exhausted' | 'activate' | 'takeLead'>> {
  memory(): SharedArrayBuffer
  /** Also waits for the range switches in progress. */
  readonly bring: ActiveRanges['bring']
  /** Reports that a statement is about to use these sequences, which several nodes use. Never rejects. */
  used(sequences: readonly string[]): Promise<void>
}

/** What is known of a name that needs no preparation. */
interface Prepared {
  /** Its sequences that several nodes use. */
  readonly shared: readonly string[]
  reportedMs: number
}

const isDue = ({ shared, reportedMs }: Prepared): boolean =>
  shared.length > 0 && performance.now() - reportedMs >= reportEveryMs

export const rangesService = serviceKey<RangesService>('sequences')

export const openSessionRanges = (host: ThreadHost): SessionSequences => {
  const main = host.remote(rangesService)
  const numbers = new SharedNumbers(rangeNumbers, main.callSync('memory'))
  /** By catalog state, search_path and name. The entries hold until the generation changes. */
  const prepared = new Map<string, Prepared>()
  let preparedIn = 0

  /** After DDL, a name may lead to other sequences. */
  const scopeOf = (path: string): string => `${host.catalogState()}\0${path}`

  const find = (name: string, scope: string): Prepared | undefined => {
    const generation = numbers.get('generation')
    if (preparedIn !== generation || prepared.size > namesMax) prepared.clear()
    preparedIn = generation
    return prepared.get(`${scope}\0${name}`)
  }

  const needsCall = (name: string, scope: string): boolean => {
    const known = find(name, scope)
    return known === undefined || isDue(known)
  }

  const report = async (due: readonly Prepared[]): Promise<void> => {
    await main.call('used', [...new Set(due.flatMap(({ shared }) => shared))])
    for (const known of due) known.reportedMs = performance.now()
  }

  return {
    wants(statement, path) {
      const names = findAllocatingNames(statement)
      if (names.length === 0) return false
      const scope = scopeOf(path)
      return numbers.get('switches') > 0 || names.some((name) => needsCall(name, scope))
    },
    async bring(statements, path, retryable) {
      const [all, scope] = [[...new Set(statements.flatMap(findAllocatingNames))], scopeOf(path)]
      const due = all.flatMap((name) => find(name, scope) ?? []).filter(isDue)
      if (due.length > 0) await report(due)
      const generation = numbers.get('generation')
      const names = all.filter((name) => find(name, scope) === undefined)
      if (names.length === 0 && numbers.get('switches') === 0) return true
      const shared = await main.call('bring', names, path, retryable)
      if (shared === undefined) return false
      // A name must report only its own sequences. Otherwise, inserts into one table would prevent the claim of another's.
      const isAmbiguous = shared.length > 0 && names.length > 1
      for (const name of names) {
        const own = isAmbiguous ? await main.call('bring', [name], path, retryable) : shared
        if (own !== undefined && generation === preparedIn)
          prepared.set(`${scope}\0${name}`, { shared: own, reportedMs: performance.now() })
      }
      return true
    },
    switchedMs: () => numbers.get('switchedUs') / 1000,
    exhausted: (error) => main.call('exhausted', error),
    activate: (name) => main.call('activate', name),
    takeLead: (name) => main.call('takeLead', name),
  }
}
