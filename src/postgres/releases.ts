/**
 * Compares PostgreSQL releases, and knows which of them are outdated. Pure.
 *
 * @module
 */

/** The newest release with security fixes that was published when this release of Allwrite was made. */
export const secureRelease = '18.7'

/** Compares versions such as `18.6` and `18.10` by their numbers. */
export const compareReleases = (one: string, other: string): number => {
  const [left, right] = [numbersOf(one), numbersOf(other)]
  return left.map((number, at) => number - (right[at] ?? 0)).find((difference) => difference !== 0) ?? 0
}

const numbersOf = (version: string): number[] => version.split('.').map((part) => Number.parseInt(part, 10))

/** Returns a warning for the operator if this version lacks published security fixes. */
export const describeOutdated = (version: string): string | undefined =>
  compareReleases(version, secureRelease) < 0
    ? `PostgreSQL ${version} lacks the security fixes of ${secureRelease}; see docs/upgrade.md for how to upgrade it`
    : undefined
