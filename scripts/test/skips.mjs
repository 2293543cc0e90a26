/** Finds skipped tests in TAP output. In CI, only the skips in allowed-skips.json may occur. */
import { readFileSync } from 'node:fs'

/** Returns the file, name and skip message of each skipped test or suite. */
export function skipsOf(results) {
  return results.flatMap(({ path, output }) =>
    [...output.matchAll(/^ *ok \d+ - (.*?) # SKIP ?(.*)$/gm)].map(([, name, message]) => ({ path, name, message })),
  )
}

/** @param allowed entries with a `file`, the exact skip `message`, and the `reason` why CI may skip those tests */
export function unlistedSkips(results, allowed = readAllowedSkips()) {
  return skipsOf(results).filter(
    ({ path, message }) => !allowed.some((entry) => entry.file === path && entry.message === message),
  )
}

export function readAllowedSkips() {
  return JSON.parse(readFileSync(new URL('allowed-skips.json', import.meta.url), 'utf8'))
}
