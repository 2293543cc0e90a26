/**
 * Reads the small files that options name.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { AllwriteError } from '../../core/errors.ts'
import { errorTextOf } from '../../postgres/index.ts'
import { decodeTextFile } from '../../wire/text-file.ts'

/** @throws AllwriteError configuration */
export const readOptionFile = (path: string): string => {
  try {
    return decodeTextFile(readFileSync(path), path)
  } catch (thrown) {
    if (thrown instanceof AllwriteError) throw thrown
    throw new AllwriteError('configuration', `could not read "${path}"`, { detail: errorTextOf(thrown), cause: thrown })
  }
}

/**
 * Returns the only line of a file, without its line ending.
 * @throws AllwriteError configuration
 */
export const readSecretFile = (path: string): string => {
  const line = readOptionFile(path).replace(/\n+$/, '')
  if (line !== '' && !/[\n\0]/.test(line)) return line
  throw new AllwriteError('configuration', `"${path}" must contain exactly one line of text`)
}
