/**
 * A session thread's view of the node's sequence ranges. It remembers the names that need no preparation, so that an ordinary
 * INSERT makes no call to the main thread.
 *
 * @module
 */
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { serviceKey, type ThreadHost } from '../../feature-api.ts'
import { namesMax, type ActiveRanges } from './active-range.ts'
import { findAllocatingNames, mayScanSequences } from './allocation-scan.ts'
import type { SessionSequences } from './session.ts'

export const rangeNumbers = [
  // Increases when a sequence changes, or stops having its active range here.
  'generation',
  // The number of range switches in progress, and the performance.now() time after the last one, in µs.
  'switches',
  'switchedUs',
] as const

export interface RangesService extends Required<Pick<SessionSequences, 'exhausted' | 'activate' | 'takeLead'>> {
  memory(): SharedArrayBuffer
  /** Also waits for the range switches in progress. */
  readonly bring: ActiveRanges['bring']
}

export const rangesService = serviceKey<RangesService>('sequences')

export const openSessionRanges = (host: ThreadHost): SessionSequences => {
  const main = host.remote(rangesService)
  const shared = new SharedNumbers(rangeNumbers, main.callSync('memory'))
  /** Names, each with a search_path, that need no preparation until the given time, or until the generation changes. */
  const clear = new Map<string, number>()
  let clearIn = 0

  /** A new view or function may select from a sequence. */
  const scopeOf = (statements: Parameters<SessionSequences['bring']>[0], path: string): string =>
    statements.some(mayScanSequences) ? `${host.catalogState()}\0${path}` : path

  const isClear = (name: string, path: string): boolean => {
    const generation = shared.get('generation')
    if (clearIn !== generation || clear.size > namesMax) clear.clear()
    clearIn = generation
    const untilMs = clear.get(`${path}\0${name}`) ?? -Infinity
    return untilMs === Infinity || performance.now() < untilMs
  }

  return {
    wants(statement, path) {
      const names = findAllocatingNames(statement)
      if (names.length === 0) return false
      const scope = scopeOf([statement], path)
      return shared.get('switches') > 0 || names.some((name) => !isClear(name, scope))
    },
    async bring(statements, path, retryable) {
      const [generation, scope] = [shared.get('generation'), scopeOf(statements, path)]
      const names = [...new Set(statements.flatMap(findAllocatingNames))].filter((name) => !isClear(name, scope))
      if (names.length === 0 && shared.get('switches') === 0) return true
      const untilMs = await main.call('bring', names, path, retryable)
      if (untilMs !== undefined && generation === clearIn)
        for (const name of names) clear.set(`${scope}\0${name}`, untilMs)
      return untilMs !== undefined
    },
    switchedMs: () => shared.get('switchedUs') / 1000,
    exhausted: (error) => main.call('exhausted', error),
    activate: (name) => main.call('activate', name),
    takeLead: (name) => main.call('takeLead', name),
  }
}
