/**
 * Compares and edits the text of postgresql.conf and pg_hba.conf. Pure.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { parseSettings, rejectionReasonOf, requiresRestart, type Setting } from '../../postgres/index.ts'
import { defaultHbaText } from '../../wire/hba/rules.ts'
import { hbaLines } from '../../wire/hba/tokens.ts'
import type { FileName } from '../model/settings.ts'

/** The meaning of a file that does not exist. */
export const defaultTexts: Readonly<Record<FileName, string>> = { 'pg_hba.conf': defaultHbaText, 'postgresql.conf': '' }

export const hashOf = (content: string | Buffer): string => createHash('sha256').update(content).digest('base64url')

/** Returns the effective values in the order of their names. As in PostgreSQL, the last line wins. */
const valuesOf = (settings: readonly Setting[]): ReadonlyMap<string, string> =>
  new Map(
    settings
      .toSorted((one, other) => Number(one.name > other.name) - Number(one.name < other.name))
      .map(({ name, value }) => [name, value.replace(/^'(.*)'$/s, '$1')]),
  )

/** Returns a string that is equal for two lists of settings if a server can switch between them without a restart. */
export const restartKeyOf = (settings: readonly Setting[]): string =>
  JSON.stringify([...valuesOf(settings.filter(({ name }) => requiresRestart(name)))])

/**
 * Returns a hash that ignores comments, white space and the order of settings.
 * @throws AllwriteError configuration if postgresql.conf is invalid
 */
export const fingerprintOf = (name: FileName, text: string): string =>
  hashOf(
    JSON.stringify(
      name === 'pg_hba.conf' ? hbaLines(text).map(({ fields }) => fields) : [...valuesOf(parseSettings(text, name))],
    ),
  )

/** Returns one line for each setting that differs between two valid versions of postgresql.conf. */
export function describeChanges(before: string, after: string): readonly string[] {
  const read = (text: string): ReadonlyMap<string, string> => valuesOf(parseSettings(text, 'postgresql.conf'))
  const [old, next] = [read(before), read(after)]
  const show = (value: string | undefined): string => (value === undefined ? 'the default' : `'${value}'`)
  return [...new Set([...old.keys(), ...next.keys()])]
    .filter((name) => old.get(name) !== next.get(name))
    .map((name) => `${name} changes from ${show(old.get(name))} to ${show(next.get(name))}`)
}

/**
 * Returns postgresql.conf with one setting replaced, added or, if `value` is null, removed. Other lines are unchanged.
 * @param value with or without single quotes
 * @throws AllwriteError configuration
 */
export function withSetting(text: string, setting: string, value: string | null): string {
  const name = setting.toLowerCase()
  const reason = /^[\w.]+$/.test(name) ? rejectionReasonOf(name) : 'it is not a valid name'
  if (reason !== undefined)
    throw new AllwriteError('configuration', `${JSON.stringify(setting)} cannot be set: ${reason}`)
  if (value !== null && /\p{Cc}/u.test(value))
    throw new AllwriteError('configuration', `the value of "${name}" contains a control character`)
  const found = parseSettings(text, 'postgresql.conf').filter((one) => one.name === name)
  const added = value === null ? [] : [`${name} = ${quoted(value)}`]
  const last = found.at(-1)
  if (last === undefined) return value === null ? text : `${text.replace(/[^\n]$/, '$&\n')}${added.join()}\n`
  if (value !== null && valuesOf(found).get(name) === quoted(value).slice(1, -1)) return text
  return text
    .split('\n')
    .flatMap((line, at) => (at + 1 === last.line ? added : found.some((one) => one.line === at + 1) ? [] : [line]))
    .join('\n')
}

const quoted = (value: string): string =>
  /^'(?:[^'\\]|''|\\.)*'$/.test(value) ? value : `'${value.replaceAll(/['\\]/g, '$&$&')}'`
