/**
 * Identifies the installed build, so that `allwrite upgrade` can tell which processes run another one.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { bundleDir, packageRoot, sqlDir } from './paths.ts'

const filesIn = (dir: string, ending: string): string[] =>
  readdirSync(dir, { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith(ending))
    .map((path) => join(dir, path))

/** Returns an ID that changes with each installation, and each change of the code or the SQL. It is a hash of their files' metadata. */
export const readBuildId = (): string => {
  const hash = createHash('sha256').update(process.version)
  for (const path of [join(packageRoot, 'package.json'), ...filesIn(bundleDir, '.js'), ...filesIn(sqlDir, '.sql')]) {
    const { ino, ctimeMs } = statSync(path, { throwIfNoEntry: false }) ?? {}
    hash.update(`${path} ${ino} ${ctimeMs}\n`)
  }
  return hash.digest('hex').slice(0, 16)
}
