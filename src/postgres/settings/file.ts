/**
 * Parses the user's `postgresql.conf` in the data directory, and rejects settings that are not allowed (allowed.ts). PostgreSQL itself
 * validates the values (validate.ts).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { allowedLibraries, rejectionReasonOf, restrictedValues } from './allowed.ts'

export interface Setting {
  readonly name: string
  /** The value exactly as written. PostgreSQL interprets it. */
  readonly value: string
  /** The line number in the user's file, starting at 1. */
  readonly line: number
}

/** The limits to which the agent adds its own needs, with their lowest values. */
export const limitsMin = {
  // Fewer client sessions would not leave room for the connections that proxies and other nodes open.
  max_connections: 20,
  max_worker_processes: 0,
} as const

/** A value as in PostgreSQL's guc-file.l: a quoted string, a word, or a number with a unit. */
const value = String.raw`'(?:[^'\\]|''|\\.)*'|[\p{L}_][\p{L}\w$.:/-]*|[+-]?(?:0x[\da-f]+|\d*\.?\d+(?:e[+-]?\d+)?)[a-z]*`
const assignment = new RegExp(
  String.raw`^\s*(?<name>[a-z_][\w$]*(?:\.[a-z_][\w$]*)?)(?:\s*=\s*|\s+)(?<value>${value})\s*(?:#.*)?$`,
  'iu',
)

/**
 * @param path the file name to use in errors
 * @throws AllwriteError configuration, with one DETAIL line for each invalid line of the file
 */
export function parseSettings(text: string, path: string): readonly Setting[] {
  const settings: Setting[] = []
  const wrong: string[] = []
  for (const [index, line] of text.split('\n').entries()) {
    if (/^\s*(?:#|$)/.test(line)) continue
    const found = assignment.exec(line)?.groups
    const setting = { name: (found?.['name'] ?? '').toLowerCase(), value: found?.['value'] ?? '', line: index + 1 }
    const why = found === undefined ? 'it is not "name = value"' : refusalOf(setting)
    if (why === undefined) settings.push(setting)
    else wrong.push(`line ${index + 1}: ${why}`)
  }
  if (wrong.length === 0) return settings
  throw new AllwriteError('configuration', `configuration file "${path}" contains errors`, {
    detail: wrong.join('\n'),
    hint: '"allwrite reload --list" shows the settings that cannot be set.',
  })
}

/** Returns the value of `max_connections` or `max_worker_processes`, if the file sets one. As in PostgreSQL, the last line wins. */
export function limitOf(settings: readonly Setting[], limit: keyof typeof limitsMin): number | undefined {
  const setting = settings.findLast(({ name }) => name === limit)
  return setting && integerOf(setting.value)
}

const integerOf = (text: string): number => Number(/^'?(0|[1-9]\d*)'?$/.exec(text)?.[1])

function refusalOf({ name, value }: Setting): string | undefined {
  const reason = rejectionReasonOf(name)
  if (reason !== undefined) return `"${name}" cannot be set: ${reason}`
  const restricted = new Map(Object.entries(restrictedValues)).get(name)
  if (restricted?.allowed.test(value.replace(/^'(.*)'$/, '$1')) === false) return `"${name}" ${restricted.rule}`
  const min = new Map(Object.entries(limitsMin)).get(name)
  if (min !== undefined && !(integerOf(value) >= min)) return `"${name}" must be a decimal integer of at least ${min}`
  if (name !== 'shared_preload_libraries') return undefined
  const libraries = value.replaceAll(/['"]/g, '').split(',')
  const unknown = libraries
    .map((library) => library.trim())
    .find((library) => library !== '' && !allowedLibraries.includes(library))
  return unknown === undefined
    ? undefined
    : `library "${unknown}" cannot be loaded (allowed libraries: ${allowedLibraries.join(', ')})`
}
