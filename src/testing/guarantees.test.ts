/** Checks that guarantees.json maps every guarantee in the manual to tests that exist, and that `npm test` runs one. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'

const read = (path: string): string => readFileSync(new URL(`../../${path}`, import.meta.url), 'utf8')

const { groups, isEntirelyQuick } = await import(new URL('../../scripts/test/files.mjs', import.meta.url).href)

/**
 * Test file → test titles. If part of a title is generated at run time, only its prefix is listed. If `npm test` cannot
 * check the guarantee, `whyNotQuick` gives the reason.
 */
type Entry = Record<string, readonly string[]> & { readonly whyNotQuick?: string }

const shownBy = JSON.parse(read('src/testing/guarantees.json')) as Record<string, Entry>

/** The pages that state guarantees, and the pattern that starts each guarantee's line. */
const pages = [
  { path: 'docs/guarantees.md', promise: /^- \*\*(G\d+[a-z]?)\*\* /gm },
  { path: 'docs/security.md', promise: /^- \*\*(S\d+)\*\* /gm },
  { path: 'docs/design/rules.md', promise: /^## (\d+)\. /gm },
] as const

const nameOf = (number: string): string => (/^\d/.test(number) ? `RULES ${number}` : number)

test('every guarantee in the manual has tests, and every guarantee with tests appears in the manual exactly once', () => {
  const promised = pages.flatMap(({ path, promise }) =>
    [...read(path).matchAll(promise)].map(([, number]) => nameOf(number ?? '')),
  )
  assert.deepEqual(promised.toSorted(), Object.keys(shownBy).toSorted())
})

const runsInNpmTest = (path: string, name: string): boolean => {
  const compiled = path.replace(/^src\//, '').replace(/\.ts$/, '.js')
  if (isEntirelyQuick(compiled)) return true
  const [before = ''] = read(path).split(name)
  return groups.quick(compiled) && /\btest\(\s*['`][^\n]*$/.test(before)
}

test('npm test is known to omit test/full, files that are marked for the full suite, and slow tests', () => {
  assert(runsInNpmTest('test/system/kill.test.ts', 'after kill -9 of an agent'))
  assert(!runsInNpmTest('test/system/kill.test.ts', 'after kill -9 of a postgres'))
  assert(!runsInNpmTest('test/full/faults.test.ts', 'a torn tail'))
  assert(!runsInNpmTest('src/control/supervisor/supervisor.pg.test.ts', 'adding and removing nodes'))
})

for (const [promise, { whyNotQuick, ...files }] of Object.entries(shownBy)) {
  test(`every test that shows ${promise} exists, and npm test runs one unless a reason is given`, () => {
    assert(Object.keys(files).length > 0, 'no test shows it')
    for (const [path, names] of Object.entries(files)) {
      assert(path.endsWith('.test.ts') && names.length > 0, `${path}: no test is named`)
      const source = read(path)
      for (const name of names) assert(source.includes(name), `${path} has no test “${name}”`)
    }
    const isQuick = Object.entries(files).some(([path, names]) => names.some((name) => runsInNpmTest(path, name)))
    if (isQuick) assert.equal(whyNotQuick, undefined, 'npm test runs one of its tests, so remove "whyNotQuick"')
    else assert(whyNotQuick, 'add a test that npm test runs, or give the reason in "whyNotQuick"')
  })
}
