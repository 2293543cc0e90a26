/**
 * Shrinks a failing history with a bounded number of attempts. It first regenerates the history without some steps and
 * generators, which also removes their columns and fixtures, and then removes single statements.
 *
 * @module
 */
import type { History, Statement } from './history.ts'

export interface ShrinkOptions {
  /** Generates the same history without the named parts. */
  readonly without: (parts: readonly string[]) => History
  /** Returns true if the candidate fails in the same way as the original. */
  readonly fails: (candidate: History) => Promise<boolean>
  readonly attemptsMax: number
}

/** Returns the items that can be removed. It tries halves, then quarters, and so on down to single items. */
export const removable = async <T>(
  items: readonly T[],
  failsWithout: (removed: readonly T[]) => Promise<boolean>,
): Promise<readonly T[]> => {
  let removed: readonly T[] = []
  for (let size = Math.ceil(items.length / 2); size >= 1; size = size === 1 ? 0 : Math.ceil(size / 2)) {
    const left = items.filter((item) => !removed.includes(item))
    // Later items go first, because nothing before them depends on them.
    for (let end = left.length; end > 0; end -= size) {
      const candidate = [...removed, ...left.slice(Math.max(0, end - size), end)]
      if (await failsWithout(candidate)) removed = candidate
    }
  }
  return removed
}

const withoutStatements = (history: History, removed: readonly Statement[]): History => ({
  ...history,
  settings: history.settings.filter((one) => !removed.includes(one)),
  steps: history.steps
    .map((step) => ({ ...step, statements: step.statements.filter((one) => !removed.includes(one)) }))
    .filter(({ statements }) => statements.length > 0),
})

/** Returns the smallest failing history that it finds within `attemptsMax` runs. */
export const shrink = async (original: History, { without, fails, attemptsMax }: ShrinkOptions): Promise<History> => {
  let best = original
  const tried = new Set<string>()
  const attempt = async (candidate: History): Promise<boolean> => {
    const key = (history: History): string => JSON.stringify({ ...history, parts: [] })
    if (key(candidate) === key(best)) return true
    if (tried.size >= attemptsMax || tried.has(key(candidate))) return false
    tried.add(key(candidate))
    if (!(await fails(candidate))) return false
    best = candidate
    return true
  }
  const steps = await removable(
    original.parts.filter((part) => part.startsWith('step ')),
    (removed) => attempt(without(removed)),
  )
  await removable(
    without(steps).parts.filter((part) => !part.startsWith('step ')),
    (removed) => attempt(without([...steps, ...removed])),
  )
  const regenerated = best
  const statements = [...regenerated.settings, ...regenerated.steps.flatMap((step) => step.statements)]
  await removable(statements, (removed) => attempt(withoutStatements(regenerated, removed)))
  return best
}
