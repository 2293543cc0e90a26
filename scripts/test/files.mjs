/** Finds the compiled test files and classifies them. A file is identified by its path relative to dist/. */
import { existsSync, readFileSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

export const root = fileURLToPath(new URL('../..', import.meta.url))
export const dist = join(root, 'dist')

export const isOfSource = (path) => !path.startsWith('test/')

export const isShared = (path) => /^test\/(system|full)\/shared\//.test(path)

/** The files that assert latencies or need both cores, and therefore run alone, except in a long suite. */
const aloneFiles = [
  'chaos/mutants',
  'chaos/overload',
  'chaos/overload-machines',
  'full/clock',
  'full/concurrently',
  'full/disk-full',
  'full/endpoints',
  'full/gone-clients',
  'full/hung',
  'full/join',
  'full/kubernetes/pods',
  'full/kubernetes/proxy-tier',
  'full/kubernetes/quorum',
  'full/kubernetes/recovery',
  'full/life',
  'full/machines-chaos-accidents',
  'full/rejoin',
  'full/remote-proxy-machines',
  'full/rolling-upgrade/rolling-upgrade',
  'full/stalls',
  'system/chaos',
  'system/kill',
].map((name) => `test/${name}.test.js`)

export const isAlone = (path) => aloneFiles.includes(path)

/** The random tests. `test:full` runs them briefly, and `test:release` for longer (src/testing/run-size.ts). */
const hasRunSize = (path) => /^import .*\/run-size\.ts'$/m.test(read(path))

const isReleaseOnly = (path) => /^\/\/ test:release only: /m.test(read(path))

/** The groups that the command line can select. */
export const groups = {
  quick: (path) => (isOfSource(path) || path.startsWith('test/system/')) && !/^\/\/ test:full only: /m.test(read(path)),
  full: (path) => !isReleaseOnly(path) && !isEntirelyQuick(path),
  release: (path) => isReleaseOnly(path) || hasRunSize(path),
  unit: (path) => isOfSource(path) && !path.endsWith('.pg.test.js'),
  pg: (path) => isOfSource(path) && path.endsWith('.pg.test.js'),
  system: (path) => /^test\/(system|full)\//.test(path),
  suites: (path) => /^test\/(drivers|migrations|suites|isolation|applications)\//.test(path),
  chaos: (path) => path.startsWith('test/chaos/'),
}

/** Whether the quick suite runs every test of the file. */
export const isEntirelyQuick = (path) => groups.quick(path) && !/^import .*\/slow-test\.ts'$/m.test(read(path))

/** Returns all compiled test files whose source still exists, sorted by path. */
export function listTestFiles() {
  return readdirSync(dist, { recursive: true })
    .filter((path) => path.endsWith('.test.js') && existsSync(sourceOf(path)))
    .sort()
}

function sourceOf(path) {
  return join(root, isOfSource(path) ? 'src' : '', path.replace(/\.js$/, '.ts'))
}

function read(path) {
  return readFileSync(sourceOf(path), 'utf8')
}
