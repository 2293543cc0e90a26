/**
 * The layout of the cluster directory, and the state that persists in it between runs.
 *
 *     DIR/cluster.json   members, ports, journal       DIR/secret      passwords, 0600
 *     DIR/template/      initdb's result               DIR/journal/    the journal's segments
 *     DIR/n1/ …          agent.json, logs, pgdata/     DIR/run/        run-time state, for the next supervisor
 *     DIR/pg_hba.conf, DIR/root.crt   optional user files: client authentication rules and trusted CAs
 *     DIR/postgresql.conf             optional user file: initial settings for all servers
 *     DIR/aws.json                    optional user file: policies for S3, Lambda and AWS identities
 *     DIR/region.json    the epoch that this machine is in (data-dir/region-file.ts)
 *     DIR/lineage.json   the cluster's ID and generation (data-dir/lineage-file.ts)
 *     DIR/version-hold   exists while the cluster version is held (data-dir/hold-file.ts)
 *     DIR/lost/          journal entries that a regional failover lost (data-dir/lost-directory.ts)
 *     DIR/removed/       directories of removed nodes and machines: never read again, and the user may delete them
 *
 * A node number is never reused, because it stays in the node's journal records and in the transaction IDs in other
 * nodes' data (RULES 1, 3). The next number is saved in cluster.json before the node's directory is created.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { existsSync, mkdirSync, readdirSync, realpathSync, renameSync, rmSync } from 'node:fs'
import { isIPv6 } from 'node:net'
import { dirname, join, resolve } from 'node:path'
import * as v from 'valibot'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { tryParseAs } from '../../core/json-schema.ts'
import type { ClusterSecrets } from '../../core/secrets.ts'
import { readLocalState } from '../../journal/etcd/local-state.ts'
import { serverIdentity, systemCode, errorTextOf } from '../../postgres/index.ts'
import { readJson, writeJson } from '../json.ts'
import {
  appUser,
  database,
  defaults,
  endpointPorts,
  hostAt,
  listenHost,
  nodeNumberMax,
  nodePort,
  nodesMax,
  portMax,
} from '../config/options.ts'
import { encodePassword } from '../config/url-password.ts'
import { readRegistry } from './registry-file.ts'
import { defaultRegion, regionOf } from '../model/epochs.ts'
import { requireSupportedVersion } from '../model/releases.ts'
import { unrecordedVersion } from '../model/version-record.ts'

export interface ClusterFile {
  /** The cluster version that a release must support to open the directory. See {@link storedVersionOf}. */
  readonly clusterVersion?: number
  /** The numbers of this machine's nodes, ascending. */
  readonly members: readonly number[]
  /** The number of the next new node. It is higher than every number assigned so far. */
  readonly nextNode: number
  readonly basePort: number
  readonly fsync: boolean
  /** The address of the etcd that stores the journal, or {@link ownEtcd}. If absent, the journal is in DIR/journal. */
  readonly journal?: string
  /** This machine's number. It is set once other machines can join. */
  readonly machine?: number
  /** This machine's region. If absent, the machine is in the default region. */
  readonly region?: string
}

export const storedVersionOf = ({ clusterVersion }: ClusterFile): number => clusterVersion ?? unrecordedVersion

/**
 * Returns the lowest format that can describe the file: 3 if the journal is in etcd, 4 if the cluster has or may get several
 * machines, and 5 if the cluster version has risen. A release that lacks such a feature rejects the format.
 */
const formatOf = (file: ClusterFile): number => {
  if (storedVersionOf(file) > unrecordedVersion) return 5
  return file.machine !== undefined ? 4 : file.journal !== undefined ? 3 : 2
}
const formatMax = 5

export const writeClusterFile = (dir: string, file: ClusterFile): void =>
  writeJson(pathsOf(dir).cluster, { version: formatOf(file), ...file })

/** Used instead of an etcd address if the cluster's own machines run etcd. */
export const ownEtcd = 'own'

export interface Secrets extends ClusterSecrets {
  readonly appPassword: string
}

export interface ClusterDir {
  /** The absolute path without symbolic links, as it appears in command lines. */
  readonly dir: string
  readonly file: ClusterFile
  /** A rotation updates the supervisor's object in place, so read its fields when they are needed. */
  readonly secrets: Secrets
}

/** The cluster directory as opened by its supervisor, which is the only process that changes it. */
export interface OpenClusterDir extends ClusterDir {
  /** True if the directory contained no cluster when it was opened. */
  readonly isNew: boolean
  /**
   * Saves the chosen settings and creates the subdirectories. A start that fails before this call fixes no settings.
   */
  persist(): void
  /**
   * Reverts the saved settings after a failed start. The next start of a new cluster can choose its settings again,
   * unless its journal is in etcd. A journal that has not yet moved to etcd stays in its directory. No data is deleted.
   */
  rollBack(): void
  /** Saves a new journal location, this machine's number or a higher cluster version. */
  change(
    part: Partial<Pick<ClusterFile, 'machine' | 'clusterVersion' | 'nextNode'>> & {
      readonly journal?: string | undefined
    },
  ): void
  /** Durably replaces the cluster's secrets. */
  changeSecrets(next: Required<ClusterSecrets>): void
  /**
   * Durably adds a member and creates its empty directory.
   * @param number the number that the registry has assigned. The default is {@link ClusterFile.nextNode}.
   * @returns the member's number
   * @throws AllwriteError configuration if the cluster is full, or no number or port is left
   */
  addMember(number?: number): number
  /**
   * Durably removes a member and moves its directory to `DIR/removed`.
   * @returns the directory's new path, or undefined if it did not exist or could not be moved. In the second case the
   * next `openClusterDir` retries the move.
   */
  removeMember(node: number): string | undefined
}

export interface RequestedSettings {
  /** The node count of a new cluster. An existing cluster keeps its members. */
  readonly nodes: number | undefined
  readonly basePort: number | undefined
  readonly fsync: boolean | undefined
  readonly journal: string | undefined
  readonly region?: string | undefined
  /** The password of `postgres` in a new cluster. */
  readonly password?: string | undefined
}

/** Returns the paths inside a cluster directory. */
export const pathsOf = (dir: string) => ({
  cluster: join(dir, 'cluster.json'),
  secret: join(dir, 'secret'),
  httpToken: join(dir, 'http-token'),
  template: join(dir, 'template'),
  journal: join(dir, 'journal'),
  run: join(dir, 'run'),
  removed: join(dir, 'removed'),
  hba: join(dir, 'pg_hba.conf'),
  settings: join(dir, 'postgresql.conf'),
  root: join(dir, 'root.crt'),
  aws: join(dir, 'aws.json'),
  node: (node: number) => join(dir, `n${node}`),
  pgData: (node: number) => join(dir, `n${node}`, 'pgdata'),
})

/** When running as root, the server's OS user must be able to traverse the directory. */
const folderMode = (): number => (serverIdentity() ? 0o711 : 0o700)

/** The files that a user or a new file system may put in the directory, even before the first start. */
const usersFiles: ReadonlySet<string> = new Set([
  'pg_hba.conf',
  'postgresql.conf',
  'root.crt',
  'aws.json',
  'lost+found',
])

/**
 * Creates the directory or accepts an existing one. It changes no files, so it may be called before the lock is held.
 * @throws AllwriteError configuration if the directory contains something other than a cluster
 */
export function makeClusterDir(dir: string): string {
  const path = resolve(dir)
  try {
    makeFolders(path, folderMode())
    const names = readdirSync(path).filter((name) => !usersFiles.has(name))
    if (names.length > 0 && !names.includes('cluster.json') && !names.includes('run')) {
      throw new AllwriteError('configuration', `"${path}" is not empty and is not a cluster's data directory`, {
        hint: 'Choose another directory with --data.',
      })
    }
    mkdirSync(pathsOf(path).run, { recursive: true, mode: 0o700 })
    return realpathSync(path)
  } catch (thrown) {
    if (thrown instanceof AllwriteError) throw thrown
    throw new AllwriteError('configuration', `could not create directory "${path}"`, {
      detail: errorTextOf(thrown),
      cause: thrown,
    })
  }
}

/**
 * Creates a directory and its parents. Node's recursive mkdir never returns on a file system that does not allow new
 * directories, such as /proc.
 * @throws the system error
 */
function makeFolders(path: string, mode: number): void {
  if (existsSync(path)) return
  makeFolders(dirname(path), mode)
  mkdirSync(path, { mode })
}

/**
 * Reads the stored configuration and merges the requested settings into it. They are saved only by `persist`. Call with
 * the lock held.
 * @throws AllwriteError configuration if a file is damaged or a port is out of range
 */
export function openClusterDir(dir: string, requested: RequestedSettings): OpenClusterDir {
  const paths = pathsOf(dir)
  const stored = readClusterFile(dir)
  const first = nodeNumbers(requested.nodes ?? defaults.nodes)
  // After a switchover or a failover, a service file may still name the external etcd that held the journal before.
  const registry = stored?.machine === undefined ? undefined : readRegistry(dir)
  const isExternal = stored?.journal !== undefined && stored.journal !== ownEtcd
  const external = registry?.epochs === undefined || isExternal ? requested.journal : undefined
  if (stored?.journal === ownEtcd && external !== undefined) {
    throw new AllwriteError('configuration', 'cannot use --journal with a cluster that runs its own etcd')
  }
  const journal = external ?? stored?.journal
  const machine = stored?.machine
  const region = requested.region ?? stored?.region
  if (machine !== undefined && (region ?? defaultRegion) !== regionOf(stored)) {
    throw new AllwriteError('configuration', `this machine is in region "${regionOf(stored)}", not in "${region}"`, {
      detail: 'The region of a machine is fixed once it has joined a cluster or issued a join token.',
    })
  }
  const clusterVersion = stored === undefined ? newestClusterVersion : stored.clusterVersion
  let file: ClusterFile = {
    ...(clusterVersion === undefined ? {} : { clusterVersion }),
    members: stored?.members ?? first,
    nextNode: stored?.nextNode ?? first.length + 1,
    basePort: requested.basePort ?? stored?.basePort ?? defaults.basePort,
    fsync: requested.fsync ?? stored?.fsync ?? defaults.fsync,
    ...(journal === undefined ? {} : { journal }),
    ...(machine === undefined ? {} : { machine }),
    ...(region === undefined ? {} : { region }),
  }
  requirePort(file.basePort, file.members.at(-1) ?? 0)
  const secrets = readSecrets(dir) ?? makeSecrets(dir, stored !== undefined, requested.password)
  const write = (next: ClusterFile): void => {
    writeClusterFile(dir, next)
    file = next
  }
  return {
    dir,
    secrets,
    isNew: stored === undefined,
    persist() {
      if (JSON.stringify(stored) !== JSON.stringify(file)) write(file)
      mkdirSync(paths.journal, { recursive: true, mode: 0o700 })
      for (const node of strays(dir, file)) setAside(dir, node)
      for (const node of file.members) makeNodeDir(dir, node)
    },
    rollBack: () => {
      if (stored === undefined) {
        if (journal === undefined) rmSync(paths.cluster, { force: true })
      } else if (
        stored.journal !== journal &&
        (stored.journal !== undefined || readLocalState(paths.journal) === undefined)
      )
        write(stored)
    },
    get file() {
      return file
    },
    change(part) {
      const { journal: now, ...rest } = { ...file, ...part }
      write({ ...rest, ...(now !== undefined && { journal: now }) })
    },
    changeSecrets(next) {
      // An operator may have written a new appPassword to the file since it was read.
      const inFile = readSecrets(dir)
      const changed = { ...(inFile ?? secrets), ...next }
      if (JSON.stringify(changed) !== JSON.stringify(inFile)) writeJson(paths.secret, changed)
      Object.assign(secrets, next)
    },
    addMember(number) {
      const { members, nextNode } = file
      const node = number ?? nextNode
      if (members.length >= nodesMax) {
        throw new AllwriteError('configuration', `the cluster has ${members.length} nodes, which is the maximum`)
      }
      if (node > nodeNumberMax) {
        throw new AllwriteError('configuration', `node numbers cannot exceed ${nodeNumberMax}`, {
          detail: 'The numbers of removed nodes are not reused.',
        })
      }
      requirePort(file.basePort, node)
      write({ ...file, members: [...members, node], nextNode: node + 1 })
      setAside(dir, node)
      makeNodeDir(dir, node)
      return node
    },
    removeMember(node) {
      write({ ...file, members: file.members.filter((member) => member !== node) })
      try {
        return setAside(dir, node)
      } catch (thrown) {
        if (systemCode(thrown) === undefined) throw thrown
        return undefined
      }
    },
  }
}

function requirePort(basePort: number, node: number): void {
  if (nodePort(basePort, node) <= portMax) return
  throw new AllwriteError('configuration', `port ${nodePort(basePort, node)} for n${node} is out of range`, {
    hint: 'Start the cluster with a lower --base-port.',
  })
}

/** Returns the non-members that still have a directory. A crash between removing a member and moving it leaves one. */
const strays = (dir: string, { members, nextNode }: ClusterFile): readonly number[] =>
  readdirSync(dir)
    .map((name) => Number(/^n([1-9]\d*)$/.exec(name)?.[1] ?? 0))
    .filter((node) => node > 0 && node < nextNode && !members.includes(node))

/** Moves `DIR/n<i>` to `DIR/removed`, adding a timestamp to its name. */
function setAside(dir: string, node: number): string | undefined {
  const { node: folderOf, removed } = pathsOf(dir)
  if (!existsSync(folderOf(node))) return undefined
  mkdirSync(removed, { recursive: true, mode: 0o700 })
  const target = join(removed, `n${node}-${timestamp()}`)
  renameSync(folderOf(node), target)
  return target
}

/** Returns the current time, for the name of a directory in `DIR/removed`. */
export const timestamp = (): string => new Date().toISOString().replaceAll(/[-:]|\.\d+/g, '')

/** Returns the names in a directory that belong to its present machine. */
export const machineFiles = (dir: string): readonly string[] =>
  readdirSync(dir).filter((name) => !usersFiles.has(name) && name !== 'run' && name !== 'removed')

/**
 * Moves the files of a removed or superseded machine to `DIR/removed`, so that the directory can join a cluster again. Call with the lock held.
 * @returns their new directory
 */
export function setMachineAside(dir: string): string {
  const previous = removedMachineDirs(dir).at(-1)
  const names = machineFiles(dir)
  // A move that a crash has interrupted continues in the same directory, which then has none of these names.
  const isResumed = previous !== undefined && !names.some((name) => existsSync(join(previous, name)))
  const target = isResumed ? previous : join(pathsOf(dir).removed, `machine-${timestamp()}`)
  mkdirSync(target, { recursive: true, mode: 0o700 })
  // After a crash, these still record why the machine must not start.
  const last = ['cluster.json', 'machines.json', 'superseded.json']
  for (const name of names.toSorted((one, other) => last.indexOf(one) - last.indexOf(other)))
    renameSync(join(dir, name), join(target, name))
  return target
}

/** Returns the directories that {@link setMachineAside} has created, oldest first. */
export function removedMachineDirs(dir: string): readonly string[] {
  const { removed } = pathsOf(dir)
  const names = existsSync(removed) ? readdirSync(removed).filter((name) => name.startsWith('machine-')) : []
  return names.toSorted().map((name) => join(removed, name))
}

/** Creates `DIR/n<i>` if it is missing: on the first start, or after a user deleted it to have the node rebuilt. */
export const makeNodeDir = (dir: string, node: number): void => {
  mkdirSync(pathsOf(dir).node(node), { recursive: true, mode: folderMode() })
}

/** @throws AllwriteError configuration if the file was written by a newer version or is damaged */
export function readClusterFile(dir: string): ClusterFile | undefined {
  const path = pathsOf(dir).cluster
  const fields = readJson(path)
  if (!fields) return undefined
  const { version, clusterVersion, basePort, fsync, journal, machine, region } = fields
  if (typeof version !== 'number' || !Number.isInteger(version) || version < 1 || version > formatMax) {
    throw new AllwriteError(
      'configuration',
      `"${path}" has version ${String(version)}; this release of Allwrite supports versions up to ${formatMax}`,
    )
  }
  // Version 1 had the fixed members n1 … nN.
  const nodes = Number(fields['nodes'])
  const members = version === 1 ? nodeNumbers(nodes) : numbersOf(fields['members'])
  const nextNode = version === 1 ? nodes + 1 : fields['nextNode']
  const last = members?.at(-1)
  if (
    members === undefined ||
    typeof nextNode !== 'number' ||
    typeof basePort !== 'number' ||
    typeof fsync !== 'boolean'
  )
    throw damaged(path)
  const file: ClusterFile = {
    ...(typeof clusterVersion === 'number' && { clusterVersion }),
    members,
    nextNode,
    basePort,
    fsync,
    ...(typeof journal === 'string' && { journal }),
    ...(typeof machine === 'number' && { machine }),
    ...(typeof region === 'string' && { region }),
  }
  // In a multi-machine cluster, a machine may have no nodes.
  if (last === undefined ? file.machine === undefined : last >= nextNode) throw damaged(path)
  if (formatOf(file) < version) throw damaged(path)
  requireSupportedVersion(storedVersionOf(file))
  return file
}

const damaged = (path: string): AllwriteError => new AllwriteError('configuration', `"${path}" is damaged`)

/** Returns a list of ascending node numbers, or undefined if the value is anything else. */
const numbersOf = (value: unknown): readonly number[] | undefined => {
  if (!Array.isArray(value)) return undefined
  const list: readonly unknown[] = value
  const numbers = list.filter((entry): entry is number => Number.isSafeInteger(entry) && Number(entry) > 0)
  return numbers.length === list.length && numbers.every((node, i) => i === 0 || node > (numbers[i - 1] ?? 0))
    ? numbers
    : undefined
}

const secretsSchema = v.object({
  appPassword: v.string(),
  agentSecret: v.string(),
  originalSecret: v.optional(v.string()),
  otherSecret: v.optional(v.string()),
})

/** Returns a new password or secret with 192 random bits. */
export const generateSecret = (): string => randomBytes(24).toString('base64url')

/** Returns the cluster's passwords, or undefined if they have not been generated yet. */
export function readSecrets(dir: string): Secrets | undefined {
  const path = pathsOf(dir).secret
  const fields = readJson(path)
  if (!fields) return undefined
  const secrets = tryParseAs(secretsSchema, fields)
  if (secrets === undefined) throw damaged(path)
  return secrets
}

function makeSecrets(dir: string, isOld: boolean, password: string | undefined): Secrets {
  // New passwords would not match those in the servers, so neither clients nor agents could log in.
  if (isOld)
    throw new AllwriteError('configuration', `"${pathsOf(dir).secret}" is missing`, {
      hint: 'Restore the file from a backup.',
    })
  const secrets = { appPassword: password ?? generateSecret(), agentSecret: generateSecret() }
  writeJson(pathsOf(dir).secret, secrets)
  return secrets
}

/** Returns the numbers 1 … nodes. */
const nodeNumbers = (nodes: number): readonly number[] => Array.from({ length: nodes }, (_, index) => index + 1)

/** Returns the connection strings. They include the password, so only the cluster's owner may see them. */
export const urlsOf = ({ file, secrets }: Pick<ClusterDir, 'file' | 'secrets'>, listen = listenHost) => {
  const host = hostAt(listen)
  const shown = isIPv6(host) ? `[${host}]` : host
  const urlAt = (at: string, port: number) =>
    `postgresql://${appUser}:${encodePassword(secrets.appPassword)}@${at}:${port}/${database}`
  const url = (port: number) => urlAt(shown, port)
  const ports = endpointPorts(file.basePort)
  return {
    cluster: url(ports.cluster),
    reader: url(ports.reader),
    proxy: url(ports.proxy),
    http: `http://${shown}:${ports.http}`,
    at: url,
    node: (node: number) => urlAt(listenHost, nodePort(file.basePort, node)),
  }
}

/**
 * A machine that joined has no template. A second initdb would create a different database, so its nodes copy a donor.
 */
export const hasTemplate = ({ machine }: ClusterFile): boolean => machine === undefined || machine === 1

/** Returns true if the directory contains a cluster. */
export function containsCluster(dir: string): boolean {
  try {
    return readClusterFile(resolve(dir)) !== undefined
  } catch (thrown) {
    if (systemCode(thrown) === undefined) throw thrown
    return false
  }
}
