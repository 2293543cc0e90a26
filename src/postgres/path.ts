/**
 * Finds programs as a shell does.
 *
 * @module
 */
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'

/** @param mode an access mode from `fs.constants` */
export function isAccessible(path: string, mode: number): boolean {
  try {
    accessSync(path, mode)
    return true
  } catch {
    return false
  }
}

/** Every program of this name, in the order of PATH. Relative and empty elements are ignored: they would depend on the current directory. */
export const findAllInPath = (program: string): readonly string[] =>
  (process.env['PATH'] ?? '')
    .split(delimiter)
    .filter((directory) => directory.startsWith('/'))
    .map((directory) => join(directory, program))
    .filter((path) => isAccessible(path, constants.X_OK))

/** The first program of this name in PATH. */
export const findInPath = (program: string): string | undefined => findAllInPath(program)[0]
