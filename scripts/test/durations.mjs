/** Reads and updates durations.json, which holds each test file's duration in seconds on two cores. */
import { readFileSync, writeFileSync } from 'node:fs'
import { isOfSource } from './files.mjs'

const file = new URL('durations.json', import.meta.url)

/** The durations assumed for a file that has none recorded, in seconds. Most files of each kind are faster. */
const defaultSeconds = { source: 10, cluster: 90 }

/** Returns a function that gives a file's recorded duration in seconds, or a default. */
export function durationLookup(recorded = read()) {
  return (path) => recorded[path] ?? (isOfSource(path) ? defaultSeconds.source : defaultSeconds.cluster)
}

/**
 * Records the durations of files that passed, and removes the entries of files that no longer exist.
 * @param files all test files
 */
export function recordDurations(results, files) {
  const durations = read()
  for (const { path, code, seconds } of results) if (code === 0) durations[path] = Math.ceil(seconds)
  const entries = files.filter((path) => path in durations).map((path) => [path, durations[path]])
  writeFileSync(file, `${JSON.stringify(Object.fromEntries(entries), undefined, 2)}\n`)
}

function read() {
  return JSON.parse(readFileSync(file, 'utf8'))
}
