/**
 * Loads the `.sql` files that the agent installs into databases. They are stored next to their feature and are read
 * from `src`, because the build does not copy them.
 *
 * Each file begins with a comment on its purpose, which is stripped. `@name@` is a placeholder for a value shared with
 * TypeScript, like `@extschema@` in an extension script. The values are constants in the code and are not quoted.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { assert } from '../../core/errors.ts'
import { sqlDir } from '../../installation/paths.ts'

/** Replaces the placeholders. @throws if a placeholder has no value, or a value has no placeholder */
export const fillPlaceholders = (text: string, values: Readonly<Record<string, string | number>>): string => {
  const unused = new Set(Object.keys(values))
  const filled = text.replaceAll(/@(\w+)@/g, (_place, name: string) => {
    assert(Object.hasOwn(values, name), `a value must be supplied for SQL placeholder @${name}@`)
    unused.delete(name)
    return String(values[name])
  })
  assert(unused.size === 0, `SQL must have a placeholder for ${[...unused].join(', ')}`)
  return filled
}

/** @param path relative to `src/node` */
export const sqlFile = (path: string, values: Readonly<Record<string, string | number>> = {}): string =>
  fillPlaceholders(readFileSync(join(sqlDir, path), 'utf8').replace(/^\/\*\*[^]*?\*\//, ''), values)
