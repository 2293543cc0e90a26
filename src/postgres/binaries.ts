/**
 * Locates the PostgreSQL binaries. If the user names a directory, those binaries are used. Otherwise Allwrite uses
 * conda-forge's build if it is installed, or the npm package. Commands first call default-binaries.ts, which may name the
 * directory of a PostgreSQL that is installed on the machine.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { accessSync, constants } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import { condaForgeBinDir } from './bundled-postgres.ts'
import { npmPackage } from './npm-package.ts'
import { findInPath } from './path.ts'
import { errorTextOf } from './system-error.ts'

/** The paths of the two binaries, and the environment that they need. */
export interface PostgresBinaries {
  readonly postgres: string
  readonly initdb: string
  /** Major version, e.g. 18. */
  readonly major: number
  /** The version as PostgreSQL prints it, e.g. `18.4`. */
  readonly version: string
  /** Variables to add to the environment of both binaries. */
  readonly env: Readonly<Record<string, string>>
}

/**
 * The only supported major version. Earlier ones do not publish generated columns, so other nodes could not update rows that
 * have them. A later one must be tested first, because Allwrite depends on details of the catalogs, the WAL and the grammar.
 */
export const supportedMajor = 18

/**
 * @param pgBin a directory with `postgres` and `initdb`, or `'path'` to search PATH. If absent or null, the binaries
 * that Allwrite provides are used.
 * @throws AllwriteError configuration if they are missing, not executable, or of another major version than {@link supportedMajor}
 */
export async function locateBinaries(pgBin?: string | null): Promise<PostgresBinaries> {
  const own = pgBin === undefined || pgBin === null
  const located = own ? ownPrograms() : { folder: pgBin === 'path' ? fromPath() : resolve(pgBin), env: {} }
  const [postgres, initdb] = [join(located.folder, 'postgres'), join(located.folder, 'initdb')]
  for (const program of [postgres, initdb]) requireExecutable(program, own)
  const version = await readVersion(postgres, located.env)
  const major = Number.parseInt(version, 10)
  if (major !== supportedMajor) {
    throw new AllwriteError('configuration', `PostgreSQL ${version} is too ${major < supportedMajor ? 'old' : 'new'}`, {
      detail: `"${postgres}" is version ${version}; this release of Allwrite supports only PostgreSQL ${supportedMajor}.`,
      hint: 'Omit --pg-bin to use the PostgreSQL that comes with Allwrite.',
    })
  }
  return { postgres, initdb, major, version, env: located.env }
}

/**
 * Locates the provided binaries without installing anything, because a node's restart must not depend on the network.
 */
function ownPrograms(): { folder: string; env: Record<string, string> } {
  const directory = condaForgeBinDir()
  return directory === undefined ? npmPackage() : { folder: directory, env: {} }
}

function fromPath(): string {
  const found = findInPath('postgres')
  if (found !== undefined) return dirname(found)
  throw new AllwriteError('configuration', 'no "postgres" program in PATH', {
    hint: 'Specify its directory: --pg-bin /usr/lib/postgresql/18/bin',
  })
}

function requireExecutable(program: string, own: boolean): void {
  try {
    accessSync(program, constants.X_OK)
  } catch (thrown) {
    throw new AllwriteError('configuration', `cannot execute "${program}"`, {
      detail: errorTextOf(thrown),
      hint: own
        ? 'Reinstall the dependencies with "npm ci".'
        : '--pg-bin must specify the directory that contains "postgres" and "initdb", such as /usr/lib/postgresql/18/bin.',
      cause: thrown,
    })
  }
}

async function readVersion(postgres: string, env: Readonly<Record<string, string>>): Promise<string> {
  try {
    const { stdout } = await promisify(execFile)(postgres, ['--version'], { env: { ...env, LC_ALL: 'C' } })
    const match = /\(PostgreSQL\) (\d+\S*)/.exec(stdout)
    if (match?.[1] !== undefined) return match[1]
    throw new Error(`unexpected output of --version: ${stdout.slice(0, 200)}`)
  } catch (thrown) {
    throw new AllwriteError('configuration', `could not determine the version of "${postgres}"`, {
      detail: errorTextOf(thrown),
      cause: thrown,
    })
  }
}
