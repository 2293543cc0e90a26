/**
 * Installs applications once and keeps them between runs, under `allwrite-applications` in the user's cache directory.
 *
 * A directory's name identifies its inputs. The directory gets that name only when the installation is complete. An
 * interrupted installation is therefore never used, and only one of several concurrent installations is kept.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { run } from '#testing/tools.ts'

/** The source directory. This file is compiled to dist/test/applications/packages.js. */
export const sources = fileURLToPath(new URL('../../../test/applications/', import.meta.url))

/** Tryton's installation on a cluster takes more than 10 minutes if another test shares two slow cores. */
const installMsMax = 25 * 60_000

/** @throws Error containing the program's output, if it fails */
export const call = async (
  program: string,
  args: readonly string[],
  cwd: string,
  env: Readonly<Record<string, string>> = {},
): Promise<string> => {
  // The runner kills a test that is silent for ten minutes.
  const progress = setInterval(() => console.log(`# ${program} is still running`), 60_000)
  const { code, stdout, stderr } = await run(program, args, { cwd, env, msMax: installMsMax }).finally(() =>
    clearInterval(progress),
  )
  if (code !== 0) throw new Error(`${program} ${args.join(' ')}: exit ${code}\n${(stdout + stderr).slice(-4_000)}`)
  return stdout
}

const kept = async (name: string, madeFrom: string, install: (folder: string) => Promise<void>): Promise<string> => {
  const cache = join(process.env['XDG_CACHE_HOME'] ?? join(homedir(), '.cache'), 'allwrite-applications')
  const folder = join(cache, `${name}-${createHash('sha256').update(madeFrom).digest('hex').slice(0, 12)}`)
  if (existsSync(folder)) return folder
  mkdirSync(cache, { recursive: true })
  const unfinished = mkdtempSync(`${folder}-`)
  try {
    await install(unfinished)
    renameSync(unfinished, folder)
  } catch (error) {
    rmSync(unfinished, { recursive: true, force: true })
    if (!existsSync(folder)) throw error
  }
  return folder
}

/** Installs the npm packages from the lock file in the named directory. */
export const npmPackages = (name: string): Promise<string> => {
  const files = ['package.json', 'package-lock.json'].map((file) => join(sources, name, file))
  const madeFrom = files.map((file) => readFileSync(file, 'utf8')).join('')
  return kept(name, madeFrom, async (folder) => {
    for (const file of files) cpSync(file, join(folder, file.slice(file.lastIndexOf('/') + 1)))
    await call('npm', ['ci', '--ignore-scripts', '--no-audit', '--no-fund'], folder)
  })
}

/** Returns a reason to skip the test if the Debian package is not installed, otherwise false. */
export const missingPackage = (name: string): string | false =>
  existsSync(`/usr/share/doc/${name}/copyright`) ? false : `missing Debian package: ${name}`

/**
 * Downloads and unpacks Debian packages without configuring them or starting their services. Does not fetch
 * dependencies.
 */
export const debianPackages = (names: readonly string[]): Promise<string> =>
  kept(names[0] ?? '', names.join(' '), async (folder) => {
    const fetched = join(folder, 'fetched')
    mkdirSync(fetched)
    for (const name of names) {
      const archive = join(fetched, name)
      mkdirSync(archive)
      await call('apt-get', ['download', '-q', name], archive)
      await call('sh', ['-c', 'exec dpkg-deb -x *.deb "$0"', folder], archive)
    }
    rmSync(fetched, { recursive: true })
  })
