import { deepEqual, equal, match, rejects } from 'node:assert/strict'
import { chmodSync, mkdirSync, readdirSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, test } from 'node:test'
import { condaForgeBinDir, condaForgeReleases, installPostgres } from './bundled-postgres.ts'
import { createTestDirectory } from './testing/test-directory.ts'

const { PATH } = process.env
afterEach(() => {
  process.env['PATH'] = PATH
})

/** Creates a fake micromamba. It writes `postgres`, runs the shell commands in `words`, and then writes `initdb`. */
function fakeInstaller(folder: string, words: string, version = '18.7'): string[] {
  const bin = join(folder, 'bin')
  mkdirSync(bin, { recursive: true })
  const script = `#!/bin/sh
    mkdir "$4/bin" && printf '#!/bin/sh\\necho "(PostgreSQL) ${version}"' > "$4/bin/postgres" && chmod 755 "$4/bin/postgres"
    ${words}
    cp "$4/bin/postgres" "$4/bin/initdb"`
  writeFileSync(join(bin, 'micromamba'), script, { mode: 0o755 })
  process.env['PATH'] = `${bin}:/usr/bin:/bin`
  return [join(folder, 'cache', 'allwrite')]
}

test('concurrent installations result in one PostgreSQL, and the next start needs no installer', async () => {
  using folder = createTestDirectory()
  const caches = fakeInstaller(folder.path, 'sleep 0.2')
  const told: string[] = []
  const onProgress = (text: string) => void told.push(text)
  await Promise.all([1, 2, 3].map(() => installPostgres(onProgress, undefined, caches)))
  match(told.join(), /^(installing PostgreSQL [\d.]+ from conda-forge[^,]*,[^,]*,[^,]*,?){3}$/)
  const programs = condaForgeBinDir(caches)
  deepEqual(readdirSync(programs ?? ''), ['initdb', 'postgres'])
  equal(readdirSync(caches[0] ?? '').length, 3, 'the directory, its link and the time of the attempt')
  process.env['PATH'] = '/nowhere'
  await installPostgres((text) => told.push(text), undefined, caches)
  equal(told.length, 3)
})

test('a failed installation is reported in one line, is never used, and is retried on the next start', async () => {
  using folder = createTestDirectory()
  const caches = fakeInstaller(folder.path, 'echo "critical no way to https://me:secret@example.test" >&2; exit 1')
  const told: string[] = []
  await installPostgres((text) => told.push(text), undefined, caches)
  match(told[1] ?? '', /^micromamba could not install conda-forge's build of PostgreSQL\. critical no way to $/)
  equal(condaForgeBinDir(caches), undefined)

  // Simulate the remains of a killed installation.
  const left = join(caches[0] ?? '', 'postgresql-18.6-killed')
  mkdirSync(join(left, 'bin'), { recursive: true })
  utimesSync(left, 0, 0)
  equal(condaForgeBinDir(caches), undefined)
  fakeInstaller(folder.path, '')
  await installPostgres(() => undefined, undefined, caches)
  equal(condaForgeBinDir(caches)?.endsWith('/bin'), true)
  equal(readdirSync(caches[0] ?? '').length, 3, 'the files of the killed installation are removed')
})

test('an outdated release is replaced once a newer one is available, and is used until then', async () => {
  using folder = createTestDirectory()
  const caches = fakeInstaller(folder.path, 'mkdir "$4/conda-meta"; touch "$4/conda-meta/icu-78.3-0.json"', '18.6')
  const cache = caches[0] ?? ''
  const start = async (): Promise<string> => {
    const told: string[] = []
    await installPostgres((text) => told.push(text), undefined, caches)
    return told.join()
  }
  const waitForDays = (): void => readdirSync(cache).forEach((name) => utimesSync(join(cache, name), 0, 0))
  await start()
  const outdated = condaForgeBinDir(caches)
  equal(await start(), '', 'one attempt a day')

  waitForDays()
  fakeInstaller(folder.path, 'echo "no network for $8 $9" >&2; exit 1')
  match(await start(), /could not install conda-forge's build of PostgreSQL 18\.7 or later.*postgresql>=18\.7.* icu=78/)
  equal(condaForgeBinDir(caches), outdated)
  equal(await start(), '')

  waitForDays()
  fakeInstaller(folder.path, '', '18.10')
  await start()
  deepEqual(
    condaForgeReleases(caches).map(({ version }) => version),
    ['18.10', '18.6'],
    'running clusters keep their binaries',
  )
  waitForDays()
  equal(await start(), '')
})

test('cancelling the start cancels the installation', async () => {
  using folder = createTestDirectory()
  const caches = fakeInstaller(folder.path, 'exec sleep 60')
  await rejects(
    installPostgres(() => undefined, AbortSignal.timeout(100), caches),
    /cancelled/,
  )
  deepEqual(readdirSync(caches[0] ?? ''), ['.postgresql-18.attempt'])
})

test('binaries in a directory that other users can write to are not used', async () => {
  using folder = createTestDirectory()
  const caches = fakeInstaller(folder.path, '')
  await installPostgres(() => undefined, undefined, caches)
  chmodSync(caches[0] ?? '', 0o777)
  equal(condaForgeBinDir(caches), undefined)
})
