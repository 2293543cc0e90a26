/**
 * Gives the supervisor the programs that it starts, which are the compiled entry points next to this file.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { readJson } from '../control/json.ts'
import type { Programs } from '../control/supervisor/supervisor.ts'

const packageRoot = fileURLToPath(new URL('../..', import.meta.url))
const entry = (name: string): string => fileURLToPath(new URL(`${name}.js`, import.meta.url))

/**
 * Returns a build ID that changes with each installation, compilation and SQL change. It is a hash of the metadata of
 * the files that these rewrite.
 */
const buildOf = (root: string): string => {
  const compiled = readdirSync(join(root, 'dist'), { withFileTypes: true })
    .filter((found) => found.isDirectory())
    .map(({ name }) => join('dist', name, '.tsbuildinfo'))
  const sql = readdirSync(join(root, 'src'), { recursive: true, encoding: 'utf8' }).filter((path) =>
    path.endsWith('.sql'),
  )
  const hash = createHash('sha256').update(process.version)
  for (const file of ['package.json', ...compiled, ...sql.map((path) => join('src', path))]) {
    const { ino, ctimeMs } = statSync(join(root, file), { throwIfNoEntry: false }) ?? {}
    hash.update(`${file} ${ino} ${ctimeMs}\n`)
  }
  return hash.digest('hex').slice(0, 16)
}

/** The programs that `allwrite up` runs. */
export const programs: Programs = {
  journal: entry('journal'),
  agent: entry('agent'),
  proxy: entry('proxy'),
  link: entry('link'),
  cli: entry('cli'),
  backup: entry('backup'),
  release: String(readJson(join(packageRoot, 'package.json'))?.['version']),
  get build() {
    return buildOf(packageRoot)
  },
}
