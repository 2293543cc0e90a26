/**
 * Builds the command line and environment for the cluster's own etcd members. Pure.
 *
 * The settings that define a member, such as its addresses and files, are on the command line. A supervisor that finds
 * a running member compares that command line. Settings that apply only to a member without data, or that some versions
 * do not support, are in the environment, where etcd ignores unknown names.
 *
 * @module
 */
import { isIPv6 } from 'node:net'
import { compareVersions } from '../journal/etcd/version.ts'

export interface MemberSettings {
  /** The machine's name, which is unique among the members. */
  readonly name: string
  /** The address at which this and the other machines reach the member. Its certificate must list it. */
  readonly host: string
  readonly clientPort: number
  readonly peerPort: number
  /** The IP address to listen on, or `0.0.0.0` for all. */
  readonly listen: string
  /** The PEM files of the cluster's CA and of this machine. They are used for both clients and peers. */
  readonly tls: { readonly ca: string; readonly cert: string; readonly key: string }
  /** Certificate revocation list (DER) for clients and peers. etcd reads it at each handshake, so it must exist. */
  readonly crlFile?: string
  /** The longest round-trip time between two machines, in ms. It must be the same on every machine. */
  readonly roundTripMs?: number
}

/** The bootstrap settings for a member without data. */
export interface Bootstrap {
  /** All members, including this one. */
  readonly members: readonly { readonly name: string; readonly peer: string }[]
  /** If set, creates a new etcd cluster. The token distinguishes it from any earlier cluster at the same address. */
  readonly token?: string
}

/** The number of Raft entries that a member keeps. They are held in memory, and each can be up to 1 MiB. */
const entriesKept = '1000'
const quotaBytes = 4 * 1024 ** 3
const heartbeatMsMin = 50
/** A member starts an election after between once and twice this many missed heartbeats. Commits wait that long if the leader is lost. */
const electionHeartbeats = 8

/** Formats an address as `HOST:PORT`. */
export const formatHostPort = (host: string, port: number): string => `${isIPv6(host) ? `[${host}]` : host}:${port}`

/** @param data the real path of the member's data directory. The process is later identified by this argument. */
export const buildEtcdArguments = (settings: MemberSettings, data: string): readonly string[] => {
  const { name, host, listen, clientPort, peerPort, tls, crlFile, roundTripMs = 0 } = settings
  // The response to a heartbeat must arrive before the next heartbeat is sent.
  const heartbeatMs = Math.max(heartbeatMsMin, Math.ceil(roundTripMs * 1.5))
  const flags = {
    name,
    'data-dir': data,
    'listen-client-urls': `https://${formatHostPort(listen, clientPort)}`,
    'advertise-client-urls': `https://${formatHostPort(host, clientPort)}`,
    'listen-peer-urls': `https://${formatHostPort(listen, peerPort)}`,
    'initial-advertise-peer-urls': `https://${formatHostPort(host, peerPort)}`,
    'trusted-ca-file': tls.ca,
    'cert-file': tls.cert,
    'key-file': tls.key,
    'client-cert-auth': true,
    'peer-trusted-ca-file': tls.ca,
    'peer-cert-file': tls.cert,
    'peer-key-file': tls.key,
    'peer-client-cert-auth': true,
    ...(crlFile !== undefined && { 'client-crl-file': crlFile, 'peer-crl-file': crlFile }),
    'heartbeat-interval': heartbeatMs,
    'election-timeout': heartbeatMs * electionHeartbeats,
    'quota-backend-bytes': quotaBytes,
    'auto-compaction-retention': 0,
    logger: 'zap',
    'log-outputs': 'stderr',
  }
  return Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`)
}

/** Returns true if a running member needs no restart. A new election timeout can wait for its next start, because members may differ in it. */
export const isSameMember = (running: readonly string[], wanted: readonly string[]): boolean => {
  const textOf = (words: readonly string[]) =>
    words.filter((word) => !word.startsWith('--election-timeout=')).join('\0')
  return textOf(running) === textOf(wanted)
}

/** @param version the version of the etcd program */
export const buildEtcdEnvironment = (version: string, bootstrap?: Bootstrap): Readonly<Record<string, string>> => ({
  // Most of etcd's memory holds recent entries. Go's default of 100 would let the same amount of garbage build up
  // before collection.
  GOGC: '50',
  // Raft and the store are serial. On a machine with many cores, more threads would only wake each other.
  GOMAXPROCS: '2',
  // A partitioned member checks that it could win before it starts an election. Otherwise its return would force one
  // and stall the others.
  ETCD_PRE_VOTE: 'true',
  ETCD_SNAPSHOT_COUNT: entriesKept,
  // 3.6 renamed this option, and exits if both names are set.
  [`ETCD_${compareVersions(version, '3.6') < 0 ? 'EXPERIMENTAL_' : ''}SNAPSHOT_CATCHUP_ENTRIES`]: entriesKept,
  ...(bootstrap && {
    ETCD_INITIAL_CLUSTER: bootstrap.members.map(({ name, peer }) => `${name}=https://${peer}`).join(','),
    ETCD_INITIAL_CLUSTER_STATE: bootstrap.token === undefined ? 'existing' : 'new',
    ETCD_INITIAL_CLUSTER_TOKEN: bootstrap.token ?? '',
  }),
})
