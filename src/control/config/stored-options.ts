/**
 * The options that a machine keeps from one start to the next, in `DIR/options.json`. Without them, a start would silently drop
 * a protection, or delete history that the previous start retained.
 *
 * @module
 */
import { join } from 'node:path'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { readJsonAs, writeJson, type Fields } from '../json.ts'

/** Each stored option, and the option without which it has no meaning. */
const prerequisites: Readonly<Record<string, string | undefined>> = {
  'backup-to': undefined,
  'backup-every': 'backup-to',
  'backup-retain': 'backup-every',
  'backup-key-file': 'backup-to',
  'tls-cert': 'tls-key',
  'tls-key': 'tls-cert',
  'backtrack-window': undefined,
  'journal-retain': undefined,
  'journal-cap': undefined,
  'slot-wal': undefined,
  'log-to': undefined,
  'log-retain': undefined,
  'reader-lag': undefined,
  'reader-stale': undefined,
  pool: undefined,
}
const storedNames = Object.keys(prerequisites)

const schema = v.record(v.string(), v.union([v.string(), v.number(), v.boolean(), v.array(v.string())]))

/** Parsed values by option name. Paths are absolute, times are in ms and sizes in bytes. */
export type StoredOptions = Fields

const fileOf = (dir: string): string => join(dir, 'options.json')
const attributeOf = (name: string): string => name.replaceAll(/-(.)/g, (_, letter: string) => letter.toUpperCase())
/** An empty environment variable counts as unset. */
const isSet = (value: unknown): boolean => value !== undefined && value !== null && value !== ''

export const readStoredOptions = (dir: string): StoredOptions => readJsonAs(schema, fileOf(dir)) ?? {}

export function writeStoredOptions(dir: string, options: StoredOptions): void {
  if (JSON.stringify(options) !== JSON.stringify(readStoredOptions(dir))) writeJson(fileOf(dir), options)
}

/** Returns the values to store from commander's fields. */
export const selectStoredOptions = (fields: Fields): StoredOptions =>
  Object.fromEntries(storedNames.map((name) => [name, fields[attributeOf(name)]]).filter(([, value]) => isSet(value)))

/**
 * Adds the stored values of the options that `fields` lacks.
 * @param forgotten the values of `--forget`
 * @returns the completed fields, and the names of the added options
 * @throws AllwriteError configuration if a forgotten option is not one that is stored
 */
export function addStoredOptions(
  fields: Fields,
  stored: StoredOptions,
  forgotten: readonly string[],
): { readonly fields: Fields; readonly added: readonly string[] } {
  const unknown = forgotten.find((name) => name !== 'all' && !storedNames.includes(name))
  if (unknown !== undefined)
    throw new AllwriteError('configuration', `cannot forget "${unknown}"`, {
      detail: `Expected "all", or any of ${storedNames.join(', ')}.`,
    })
  const dropped = new Set(forgotten.includes('all') ? storedNames : forgotten)
  for (const name of storedNames) if (dropped.has(prerequisites[name] ?? '')) dropped.add(name)
  const added = storedNames.filter((name) => name in stored && !dropped.has(name) && !isSet(fields[attributeOf(name)]))
  return { fields: { ...fields, ...Object.fromEntries(added.map((name) => [attributeOf(name), stored[name]])) }, added }
}
