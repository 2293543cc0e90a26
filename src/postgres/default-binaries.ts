/**
 * Chooses the PostgreSQL binaries if the user names none: conda-forge's build, then a PostgreSQL that is installed on the
 * machine, and then the npm package. New data gets the newest release among the first two.
 *
 * Builds differ in their ICU version and their extensions. Existing data therefore stays on an installed PostgreSQL, and
 * moves to one only if the user requests it.
 *
 * @module
 */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { locateBinaries, supportedMajor, type PostgresBinaries } from './binaries.ts'
import { condaForgeReleases, installPostgres } from './bundled-postgres.ts'
import { findInaccessibleDirectory, serverIdentity } from './identity.ts'
import { findAllInPath } from './path.ts'
import { compareReleases } from './releases.ts'

export interface DefaultBinariesOptions {
  /** The data directories that will use the binaries. They need not exist. */
  readonly dataDirs?: readonly string[]
  readonly onProgress: (text: string) => void
  readonly signal?: AbortSignal | undefined
  /** The directories of conda-forge's build. By default, the user's caches. */
  readonly caches?: readonly string[]
  /** The directories to search before PATH. By default, those of the Debian, Red Hat, SUSE and Alpine packages. */
  readonly directories?: readonly string[]
}

const distributionDirectories: readonly string[] = [
  `/usr/lib/postgresql/${supportedMajor}/bin`,
  `/usr/pgsql-${supportedMajor}/bin`,
  `/usr/lib/postgresql${supportedMajor}/bin`,
  `/usr/libexec/postgresql${supportedMajor}`,
]

/**
 * @returns the directory of an installed PostgreSQL, or null for the binaries that Allwrite provides
 * @throws AllwriteError cancelled
 */
export async function chooseDefaultBinaries(options: DefaultBinariesOptions): Promise<string | null> {
  const { dataDirs = [], onProgress, signal, caches, directories = distributionDirectories } = options
  const last = findLastServer(dataDirs)
  const servers = [...directories.map((directory) => join(directory, 'postgres')), ...findAllInPath('postgres')]
  const provided = condaForgeReleases(caches).map(({ binDir }) => binDir)
  const candidates = [...new Set(servers.flatMap(realPathOf))].filter((one) => !provided.includes(dirname(one)))
  const use = ({ postgres, version }: PostgresBinaries): string => {
    onProgress(`using PostgreSQL ${version} from "${dirname(postgres)}"`)
    return dirname(postgres)
  }
  // The server's OS user can write the recorded path, so it only selects among the candidates.
  const previous = await findUsable(candidates.filter((one) => one === last))
  if (previous !== undefined) return use(previous)
  await installPostgres(onProgress, signal, caches)
  const [conda] = condaForgeReleases(caches)
  const hasData = dataDirs.some((dataDir) => modifiedMs(join(dataDir, 'PG_VERSION')) > 0)
  if (conda !== undefined && hasData) return null
  const installed = await findUsable(candidates)
  if (conda !== undefined)
    return installed !== undefined && compareReleases(installed.version, conda.version) > 0 ? use(installed) : null
  if (installed !== undefined && !hasData) return use(installed)
  const advice =
    installed === undefined
      ? `for production, install PostgreSQL ${supportedMajor} from your distribution, or put micromamba in PATH`
      : `to move the existing data to PostgreSQL ${installed.version}, start once with --pg-bin ${dirname(installed.postgres)}`
  onProgress(`using the third-party build of PostgreSQL from the npm package; ${advice}`)
  return null
}

/** Returns a message for the user if the data last ran with other binaries. */
export function describeBinariesChange(
  dataDirs: readonly string[],
  { postgres }: PostgresBinaries,
): string | undefined {
  const last = findLastServer(dataDirs)
  if (last === undefined || realPathOf(postgres).includes(last)) return undefined
  return `the PostgreSQL binaries change from "${dirname(last)}" to "${dirname(postgres)}"; if their collations differ, each node rebuilds the affected indexes`
}

/** Returns the newest server that is a release of the supported major version, and that the server's OS user can reach. */
async function findUsable(servers: readonly string[]): Promise<PostgresBinaries | undefined> {
  const identity = serverIdentity()
  const usable: PostgresBinaries[] = []
  for (const server of servers) {
    if (identity && findInaccessibleDirectory(server, identity) !== undefined) continue
    const binaries = await locateBinaries(dirname(server)).catch(() => undefined)
    if (binaries !== undefined && /^\d+\.\d+/.test(binaries.version)) usable.push(binaries)
  }
  return usable.toSorted((one, other) => compareReleases(other.version, one.version))[0]
}

/** Returns the real path of the `postgres` that was last started on any of the directories, as PostgreSQL records it. */
function findLastServer(dataDirs: readonly string[]): string | undefined {
  const [newest] = dataDirs
    .map((dataDir) => join(dataDir, 'postmaster.opts'))
    .filter((path) => modifiedMs(path) > 0)
    .toSorted((one, other) => modifiedMs(other) - modifiedMs(one))
  return newest && /^(\/.*?\/postgres)(?: "|$)/m.exec(readFileSync(newest, 'utf8'))?.[1]
}

/** Returns 0 if there is no such file. */
const modifiedMs = (path: string): number => statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0

/** Returns an empty list if the file does not exist. */
function realPathOf(path: string): readonly string[] {
  try {
    return [realpathSync(path)]
  } catch {
    return []
  }
}
