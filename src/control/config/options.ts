/**
 * The user's options, with their defaults and parsers. Pure.
 *
 * @module
 */
import { isIP } from 'node:net'
import type { Schedule } from '../../backup/schedule.ts'
import { parseDurationMs } from '../../core/duration.ts'
import type { DemoFigures } from '../../console/api.ts'
import { AllwriteError } from '../../core/errors.ts'
import type { EndpointSpec } from '../../proxy/index.ts'
import { validatePoolSettings, settingFromText, type PoolSettings } from '../../proxy/pool/settings.ts'
import { threadsMax } from '../../threads/count.ts'
import type { RdsDeclaration } from './rds-declaration.ts'
import type { StoredOptions } from './stored-options.ts'

/**
 * The validated options of `allwrite up`. If an option is undefined, the stored value applies, or otherwise the
 * default.
 */
export interface UpOptions {
  readonly dir: string
  readonly nodes: number | undefined
  readonly basePort: number | undefined
  readonly fsync: boolean | undefined
  readonly pgBin: string | null
  /** The path of the `etcd` binary. If null, it is searched for. */
  readonly etcdBin: string | null
  /** The IP address on which the endpoints and the HTTP API listen. */
  readonly listen: string
  /** If true, the node ports listen on that address too. */
  readonly listenNodes: boolean
  /** This machine's zone. If undefined, the stored zone is kept. */
  readonly zone: string | undefined
  /**
   * The zone that should host the etcd leader and so get the lowest commit latency. If undefined, the stored one is
   * kept.
   */
  readonly preferZone: string | undefined
  /** This machine's region. If undefined, the stored region is kept. */
  readonly region?: string | undefined
  /** The host at which other machines reach this one. If undefined, the stored one is kept. */
  readonly address?: string | undefined
  /** Set for a declarative start. */
  readonly peers?: PeerOptions | undefined
  /** The password of the role `postgres` in a new cluster. If undefined, one is generated. */
  readonly password?: string | undefined
  /** The address of an external etcd for the journal. */
  readonly journal: string | undefined
  readonly journalRetainBytes: number | undefined
  readonly journalCapBytes: number | undefined
  readonly journalSegmentBytes: number | undefined
  /** How long old row versions are kept for backtrack, in ms. If undefined, none are kept. */
  readonly backtrackMs: number | undefined
  /** The rate at which a joiner copies its donor, in bytes per second. */
  readonly copyRateBytes: number
  /** The amount of WAL that a user's replication slot may retain on a node. */
  readonly slotWalBytes: number
  /** The interval between scheduled verifications, in ms. If undefined, this machine's nodes start none. */
  readonly verifyEveryMs?: number | undefined
  /** The number of threads that serve clients in each agent and in the proxy. If undefined, it follows the machine. */
  readonly threads?: number | undefined
  readonly tlsCert: string | null
  readonly tlsKey: string | null
  readonly logLevel: string
  readonly logFormat: LogFormat
  /** The destination that gets a copy of this machine's logs. */
  readonly logTo?: string | undefined
  /** Custom endpoints, in addition to those that every cluster has. */
  readonly endpoints: readonly EndpointSpec[]
  /** The maximum lag of a node that a reader endpoint uses, in journal entries. If undefined, the default applies. */
  readonly readerLag: number | undefined
  /** The maximum age of a reader endpoint's data, in ms. */
  readonly readerStaleMs?: number | undefined
  /** The pool settings for all endpoints except those of kind `any`. If undefined, the endpoints are pass-through. */
  readonly pool: Partial<PoolSettings> | undefined
  /** The cluster's identifier in the RDS API. */
  readonly name?: string | undefined
  readonly rdsDeclaration?: RdsDeclaration | undefined
  /** The destination of the cluster's backups and the RDS API's snapshots, and the file with its encryption key. */
  readonly backupTo?: string | undefined
  readonly backupKeyFile?: string | undefined
  /** If undefined, this machine takes no part in the cluster's backups. */
  readonly backupSchedule?: Schedule | undefined
  /** The backup from which the cluster starts if no machine has data. */
  readonly restore?: RestoreOptions | undefined
  /** The options to keep for the next start. */
  readonly stored?: StoredOptions
  /** Set by `allwrite demo`. The console then shows these figures and allows killing nodes. */
  readonly demo?: () => DemoFigures
}

export interface RestoreOptions {
  readonly from: string
  /** It is parsed only if it is needed, because a time of day can be invalid at a later start. */
  readonly time: string | undefined
}

export interface PeerOptions {
  readonly source: { readonly list: string } | { readonly file: string }
  readonly secretFile: string
}

export const defaults = {
  dir: '.allwrite',
  name: 'allwrite',
  nodes: 4,
  basePort: 15_432,
  fsync: true,
  copyRate: '32MB',
  slotWal: '4GB',
  verifyEvery: '24h',
  backupRetain: '7d',
  logLevel: 'info',
  logFormat: 'json',
} as const

/** The maximum number of nodes. Each node is a separate server and applies all writes. */
export const nodesMax = 16

/** The highest allowed node number. The numbers of removed nodes are never reused. */
export const nodeNumberMax = 1_000

/** The highest TCP port. */
export const portMax = 65_535

/** Node `n` listens on base port + 10 + n. The ports below that are reserved for the cluster's own services. */
export const nodePort = (basePort: number, node: number): number => basePort + 10 + node

/** Returns the cluster-wide ports. `proxy` is the single-writer endpoint. */
export const endpointPorts = (basePort: number) => ({
  cluster: basePort,
  reader: basePort + 1,
  proxy: basePort + 2,
  http: basePort + 3,
})

/** Returns the ports of the link and of the etcd member. Only a multi-machine cluster uses them. */
export const machinePorts = (basePort: number) => ({
  port: basePort + 9,
  etcd: { clients: basePort + 8, peers: basePort + 7 },
})

/** The default database and role for clients. */
export const database = 'postgres'
export const appUser = 'postgres'

/** The listen address of the nodes. Without `--listen`, it is also that of the endpoints and the HTTP API. */
export const listenHost = '127.0.0.1'

/** Returns the address at which local processes reach a server that listens on `listen`. */
export const hostAt = (listen: string): string => (/^(0\.0\.0\.0|::)$/.test(listen) ? listenHost : listen)

const logLevels = ['trace', 'debug', 'info', 'warn', 'error', 'fatal', 'silent'] as const

/** The log formats: human-readable or machine-readable. */
const logFormats = ['text', 'json'] as const
export type LogFormat = (typeof logFormats)[number]

const refuse = (what: string, wanted: string): never => {
  throw new AllwriteError('configuration', `invalid ${what}`, { detail: `Expected ${wanted}.` })
}

export function parseNodes(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value >= 1 && value <= nodesMax) return value
  return refuse(`number of nodes: "${text}"`, `1 to ${nodesMax}`)
}

export function parseThreads(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value >= 1 && value <= threadsMax) return value
  return refuse(`number of threads: "${text}"`, `1 to ${threadsMax}`)
}

/** Parses a base port. It must leave enough ports for the largest possible new cluster. */
export function parseBasePort(text: string): number {
  const value = Number(text)
  const max = portMax - nodePort(0, nodesMax)
  if (/^\d+$/.test(text) && value >= 1 && value <= max) return value
  return refuse(`port: "${text}"`, `1 to ${max}`)
}

export function parsePort(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value >= 1 && value <= portMax) return value
  return refuse(`port: "${text}"`, `1 to ${portMax}`)
}

export function parseListen(text: string): string {
  return isIP(text) > 0
    ? text
    : refuse(`address: "${text}"`, 'an IP address of this machine, or 0.0.0.0 for all addresses')
}

/** Parses a cluster's name, which must be a valid RDS identifier. */
export function parseName(text: string): string {
  return text.length <= 63 && /^[a-z][a-z0-9]*(?:-[a-z0-9]+)*$/i.test(text)
    ? text.toLowerCase()
    : refuse(`name: "${text}"`, 'at most 63 letters, digits and single hyphens, starting with a letter')
}

export function parseZone(text: string): string {
  return /^[\w.-]{1,64}$/.test(text) ? text : refuse(`zone: "${text}"`, 'a name of letters, digits and . _ -')
}

export function parseRegion(text: string): string {
  return /^\w[\w.-]{0,63}$/.test(text) ? text : refuse(`region: "${text}"`, 'a name of letters, digits and . _ -')
}

/** Parses `--reader-stale`. Nodes report their positions every 250 ms, so a lower limit would reject current data. */
export function parseReaderStale(text: string): number {
  const ms = parseDuration(text)
  return ms >= 1_000 ? ms : refuse(`staleness limit: "${text}"`, 'a time of at least 1s')
}

/** Parses a number of journal entries. */
export function parseLag(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && Number.isSafeInteger(value)) return value
  return refuse(`number of entries: "${text}"`, 'a whole number')
}

/** Parses the number of nodes to add. */
export function parseCount(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value >= 1 && value < nodesMax) return value
  return refuse(`number of nodes: "${text}"`, `1 to ${nodesMax - 1}`)
}

export function parseSwitch(text: string): boolean {
  if (text === 'on') return true
  if (text === 'off') return false
  return refuse(`switch: "${text}"`, 'on or off')
}

export function parseLogLevel(text: string): string {
  return logLevels.find((level) => level === text) ?? refuse(`log level: "${text}"`, logLevels.join(', '))
}

export function parseLogFormat(text: string): LogFormat {
  return logFormats.find((format) => format === text) ?? refuse(`log format: "${text}"`, logFormats.join(' or '))
}

const unitBytes: Readonly<Record<string, number>> = {
  '': 1,
  b: 1,
  k: 1024,
  kb: 1000,
  kib: 1024,
  m: 1024 ** 2,
  mb: 1000 ** 2,
  mib: 1024 ** 2,
  g: 1024 ** 3,
  gb: 1000 ** 3,
  gib: 1024 ** 3,
  t: 1024 ** 4,
  tb: 1000 ** 4,
  tib: 1024 ** 4,
}

/** Parses a size such as `4GiB`, `512 MB`, `1.5g` or `1048576`, and returns bytes. */
export function parseSize(text: string): number {
  const match = /^(\d+(?:\.\d+)?)\s*([a-z]*)$/i.exec(text.trim())
  const unit = unitBytes[match?.[2]?.toLowerCase() ?? '?']
  const bytes = Math.round(Number(match?.[1]) * (unit ?? Number.NaN))
  // A small number without a unit is meant as megabytes or gigabytes.
  if (Number.isSafeInteger(bytes) && bytes > (match?.[2] === '' ? 65_535 : 0)) return bytes
  return refuse(`size: "${text}"`, 'a number with a unit, such as 512MiB or 4GiB')
}

/** Parses a positive duration, in ms. A number without a unit is seconds, as in Aurora's BacktrackWindow. */
export function parseDuration(text: string): number {
  const ms = parseDurationMs(text)
  return ms > 0 ? ms : refuse(`duration: "${text}"`, 'more than 0')
}

/** Parses `--verify-every` and `--backup-every`. Returns the interval in ms, or false for `off`. */
export function parseIntervalOrOff(text: string): number | false {
  if (text === 'off') return false
  const ms = /[a-z]/i.test(text) ? parseDurationMs(text) : 0
  return ms >= 1_000 ? ms : refuse(`interval: "${text}"`, 'a time of at least 1s with a unit, or off')
}

/**
 * Parses a rate such as `32`, `32MB`, `32MB/s` or `1 GiB/s`, and returns bytes per second. The default unit is MB/s.
 * The rate must be in the range that PostgreSQL supports for a base backup.
 */
export function parseRate(text: string): number {
  const size = text.trim().replace(/\/s$/, '')
  const bytes = parseSize(/^[\d.]+$/.test(size) ? `${size}MB` : size)
  if (bytes >= rateMin && bytes <= rateMax) return bytes
  return refuse(`rate: "${text}"`, '32kB to 1GiB per second')
}

/** The range of BASE_BACKUP's MAX_RATE, in bytes per second. */
const rateMin = 32_000
const rateMax = 1024 ** 3

/**
 * Parses pool settings of the form `NAME=VALUE`, with the names that RDS Proxy uses. A later value overrides an earlier
 * one. Lists are comma-separated.
 * @throws AllwriteError configuration
 */
export function parsePoolSettings(texts: readonly string[]): Partial<PoolSettings> {
  const settings: Record<string, unknown> = {}
  for (const text of texts) {
    const at = text.indexOf('=')
    if (at < 0) refuse(`pool setting: "${text}"`, 'NAME=VALUE')
    const [name, value] = settingFromText(text.slice(0, at).trim(), text.slice(at + 1).trim())
    if (typeof value === 'number' && !Number.isSafeInteger(value))
      refuse(`value of ${name}: "${text}"`, 'a whole number')
    settings[name] = value
  }
  validatePoolSettings(settings)
  return settings
}

/** @throws AllwriteError configuration if only one of the two files is given */
export function requireTlsPair({ tlsCert, tlsKey }: Pick<UpOptions, 'tlsCert' | 'tlsKey'>): void {
  if ((tlsCert === null) !== (tlsKey === null))
    throw new AllwriteError('configuration', '--tls-cert and --tls-key must be specified together')
}

/**
 * Checks constraints that involve several options.
 * @throws AllwriteError configuration
 */
export function validateOptions(options: UpOptions): UpOptions {
  requireTlsPair(options)
  const { journalRetainBytes, journalCapBytes, listen, pool } = options
  if (options.listenNodes && listen === listenHost) {
    throw new AllwriteError('configuration', '--listen-nodes requires --listen', {
      hint: 'Add the address on which the node ports should accept clients, for example --listen 0.0.0.0.',
    })
  }
  if (pool === undefined && listen !== listenHost) {
    throw new AllwriteError('configuration', '--listen cannot be used with --no-pool', {
      detail:
        'Without pooling, nodes see the address of the proxy instead of the client, so pg_hba.conf would treat remote clients as local.',
    })
  }
  if (options.peers !== undefined && options.fsync === false)
    throw new AllwriteError('configuration', 'a peer list cannot be used with "--fsync off"')
  if (journalRetainBytes !== undefined && journalCapBytes !== undefined && journalRetainBytes > journalCapBytes) {
    throw new AllwriteError('configuration', '--journal-retain is larger than --journal-cap')
  }
  return options
}
