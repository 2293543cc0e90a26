/**
 * Reading and validation of untrusted JSON files and messages.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { AllwriteError } from '../core/errors.ts'
import { systemCode, errorTextOf } from '../postgres/index.ts'
import { replaceFileSync } from '../wire/durable-file.ts'

export type Fields = Readonly<Record<string, unknown>>

/** Returns the fields of an object, or an empty object for any other value. */
export function fieldsOf(value: unknown): Fields {
  return typeof value === 'object' && value !== null ? { ...value } : {}
}

/**
 * Reads a JSON file. Returns undefined if it does not exist.
 * @throws AllwriteError configuration if the file is unreadable or is not JSON
 */
export function readJson(path: string): Fields | undefined {
  try {
    return fieldsOf(JSON.parse(readFileSync(path, 'utf8')))
  } catch (thrown) {
    if (systemCode(thrown) === 'ENOENT') return undefined
    // The parser's message quotes the text around the error, and these files hold passwords.
    if (thrown instanceof SyntaxError) {
      throw new AllwriteError('configuration', `could not read "${path}"`, {
        detail: 'The file is not valid JSON.',
        hint: 'In a JSON string, escape double quotes and backslashes with a backslash.',
      })
    }
    throw new AllwriteError('configuration', `could not read "${path}"`, { detail: errorTextOf(thrown), cause: thrown })
  }
}

/** Replaces a file atomically and durably. Only its owner can read it. */
export const writeJson = (path: string, value: object): void =>
  replaceFileSync(path, `${JSON.stringify(value, undefined, 2)}\n`)

/**
 * Returns typed accessors for the fields.
 * @throws AllwriteError configuration from an accessor, naming the invalid field and the file
 */
export function readerOf(fields: Fields, path: string) {
  const wrong = (name: string, wanted: string) =>
    new AllwriteError('configuration', `"${name}" in "${path}" must be ${wanted}`)
  const text = (name: string): string => {
    const value = fields[name]
    if (typeof value !== 'string' || value === '') throw wrong(name, 'a non-empty string')
    return value
  }
  return {
    text,
    textOrNull: (name: string) => (fields[name] === null || fields[name] === undefined ? null : text(name)),
    number: (name: string): number => {
      const value = fields[name]
      if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < 0) throw wrong(name, 'a whole number')
      return value
    },
    list: (name: string): readonly unknown[] => {
      const value = fields[name]
      if (!Array.isArray(value)) throw wrong(name, 'a list')
      return value
    },
    flag: (name: string): boolean => {
      const value = fields[name]
      if (typeof value !== 'boolean') throw wrong(name, 'true or false')
      return value
    },
  }
}
