/**
 * The options that `up` and `join` share, which configure this machine's part of a cluster.
 *
 * @module
 */
import { resolve } from 'node:path'
import { Option, type Command } from 'commander'
import { AllwriteError } from '../../core/errors.ts'
import {
  validateOptions,
  defaults,
  listenHost,
  parseBasePort,
  parseDuration,
  parseListen,
  parseLogFormat,
  parseLogLevel,
  parseName,
  parseRate,
  parseRegion,
  parseSize,
  parseIntervalOrOff,
  parseSwitch,
  parseZone,
  type PeerOptions,
  type UpOptions,
} from '../config/options.ts'
import { parseRdsDeclaration } from '../config/rds-declaration.ts'
import { readSecretFile } from '../config/option-files.ts'
import { addStoredOptions, readStoredOptions, selectStoredOptions } from '../config/stored-options.ts'
import { containsCluster } from '../data-dir/cluster-dir.ts'
import type { Fields } from '../json.ts'
import { withoutDeletedSettings } from '../migrations/stored-options.ts'
import { parseLogDestination, parseLogRetention } from '../logs/options.ts'
import { parseHost, resolveListen } from '../members/address.ts'
import { parseRetention, readBackupSchedule, readRestoreOptions, resolveDestination } from '../backups/options.ts'
import { withConfigFile } from './config-file.ts'
import { addressOption, checkedOption, dataOption, threadsOption, wordsOf } from './option.ts'
import { printProgress } from '../terminal.ts'
import {
  endpointOption,
  endpointsOf,
  readerLagOption,
  readerStaleOption,
  noPoolOption,
  poolOf,
  poolOption,
} from './endpoint-options.ts'

export const withRunOptions = (command: Command): Command =>
  withConfigFile(command)
    .addOption(dataOption())
    .addOption(
      checkedOption(
        '--base-port <port>',
        `port of the cluster endpoint; node n uses this port + 10 + n (default for a new cluster: ${defaults.basePort})`,
        'ALLWRITE_BASE_PORT',
        parseBasePort,
      ),
    )
    .addOption(
      checkedOption(
        '--journal-retain <size>',
        'amount of journal to keep so that a stopped node or a continuous backup can catch up (default: 4GiB)',
        'ALLWRITE_JOURNAL_RETAIN',
        parseSize,
      ),
    )
    .addOption(
      checkedOption(
        '--journal-cap <size>',
        'maximum size of the journal; a transaction can use three quarters of it (default: 16GiB)',
        'ALLWRITE_JOURNAL_CAP',
        parseSize,
      ),
    )
    .addOption(
      checkedOption(
        '--journal-segment <size>',
        'size of each journal file (default: 64MiB)',
        'ALLWRITE_JOURNAL_SEGMENT',
        parseSize,
      ),
    )
    .addOption(
      checkedOption(
        '--backtrack-window <time>',
        'how far into the past "allwrite backtrack" can go, such as 24h (default: backtrack is disabled)',
        'ALLWRITE_BACKTRACK_WINDOW',
        parseDuration,
      ),
    )
    .addOption(
      checkedOption(
        '--copy-rate <MB/s>',
        `maximum rate at which a joining node copies another node (default: ${defaults.copyRate})`,
        'ALLWRITE_COPY_RATE',
        parseRate,
      ),
    )
    .addOption(
      checkedOption(
        '--slot-wal <size>',
        `maximum WAL that a user's replication slot can retain on a node (default: ${defaults.slotWal})`,
        'ALLWRITE_SLOT_WAL',
        parseSize,
      ),
    )
    .addOption(
      checkedOption(
        '--verify-every <time>',
        `interval at which the cluster compares its nodes, as "allwrite verify" does, or off (default: ${defaults.verifyEvery})`,
        'ALLWRITE_VERIFY_EVERY',
        parseIntervalOrOff,
      ),
    )
    .addOption(
      new Option(
        '--pg-bin <dir>',
        'directory of the PostgreSQL binaries, version 18; "path" searches PATH (default: the conda-forge build, an installed PostgreSQL 18, or the npm build)',
      ).env('ALLWRITE_PG_BIN'),
    )
    .addOption(
      checkedOption(
        '--listen <address>',
        'address on which the pooled endpoints and the HTTP API listen; 0.0.0.0 means all addresses',
        'ALLWRITE_LISTEN',
        parseListen,
      ).default(listenHost),
    )
    .addOption(
      checkedOption(
        '--listen-nodes <on|off>',
        'make the node ports listen on the --listen address too (default: off)',
        'ALLWRITE_LISTEN_NODES',
        parseSwitch,
      ),
    )
    .addOption(addressOption())
    .addOption(
      new Option('--etcd-bin <file>', 'etcd binary for a cluster of several machines (default: search PATH)').env(
        'ALLWRITE_ETCD_BIN',
      ),
    )
    .addOption(
      checkedOption(
        '--zone <name>',
        'zone of this machine; endpoints prefer nodes in their own zone',
        'ALLWRITE_ZONE',
        parseZone,
      ),
    )
    .addOption(
      checkedOption(
        '--prefer-zone <name>',
        'zone that should host the etcd leader and so have the lowest commit latency',
        'ALLWRITE_PREFER_ZONE',
        parseZone,
      ),
    )
    .addOption(
      checkedOption(
        '--region <name>',
        'region of this machine (default: "main" for a new cluster, and the primary region for a machine that joins)',
        'ALLWRITE_REGION',
        parseRegion,
      ),
    )
    .addOption(
      new Option('--tls-cert <file>', 'TLS server certificate for client connections, in PEM format').env(
        'ALLWRITE_TLS_CERT',
      ),
    )
    .addOption(
      new Option('--tls-key <file>', 'private key for the TLS server certificate, in PEM format').env(
        'ALLWRITE_TLS_KEY',
      ),
    )
    .addOption(
      checkedOption(
        '--name <name>',
        `identifier of the cluster in the RDS API (default: ${defaults.name})`,
        'ALLWRITE_NAME',
        parseName,
      ),
    )
    .addOption(
      new Option(
        '--rds-declare <list>',
        'attributes that the RDS API reports, such as DatabaseName=shop,StorageEncrypted=true',
      ).env('ALLWRITE_RDS_DECLARE'),
    )
    .addOption(
      new Option(
        '--backup-to <place>',
        "destination of the cluster's backups and the RDS API's snapshots: a directory or s3://bucket/prefix",
      ).env('ALLWRITE_BACKUP_TO'),
    )
    .addOption(
      checkedOption(
        '--backup-every <time>',
        'interval between base backups, such as 1d; also enables continuous archiving (default: off)',
        'ALLWRITE_BACKUP_EVERY',
        parseIntervalOrOff,
      ),
    )
    .addOption(
      checkedOption(
        '--backup-retain <time>',
        `period for which point-in-time recovery stays possible (default: ${defaults.backupRetain})`,
        'ALLWRITE_BACKUP_RETAIN',
        parseRetention,
      ),
    )
    .addOption(
      new Option('--backup-key-file <file>', 'file that contains the encryption key of that destination').env(
        'ALLWRITE_BACKUP_KEY_FILE',
      ),
    )
    .addOption(
      new Option(
        '--forget <option...>',
        'discard the stored value of an option from an earlier start, such as backup-to or tls-cert, or of all',
      ).env('ALLWRITE_FORGET'),
    )
    .addOption(threadsOption())
    .addOption(endpointOption())
    .addOption(readerLagOption())
    .addOption(readerStaleOption())
    .addOption(poolOption())
    .addOption(noPoolOption())
    .addOption(
      checkedOption(
        '--log-level <level>',
        'minimum severity in the agent logs: trace, debug, info, warn, error, fatal or silent',
        'ALLWRITE_LOG_LEVEL',
        parseLogLevel,
      ).default(defaults.logLevel),
    )
    .addOption(
      checkedOption(
        '--log-format <text|json>',
        'format of the agent logs and of --log-to',
        'ALLWRITE_LOG_FORMAT',
        parseLogFormat,
      ).default(defaults.logFormat),
    )
    .addOption(
      checkedOption(
        '--log-to <destination>',
        "also send this machine's logs to stdout, syslog, or a syslog server at udp://HOST:PORT or tcp://HOST:PORT",
        'ALLWRITE_LOG_TO',
        parseLogDestination,
      ),
    )
    .addOption(
      checkedOption(
        '--log-retain <size>',
        'amount of each log to keep in rotated files (default: 16MiB)',
        'ALLWRITE_LOG_RETAIN',
        parseLogRetention,
      ),
    )
    .addOption(
      new Option('--json', 'print each cluster event as a JSON object on standard output').env('ALLWRITE_JSON'),
    )

/** Like {@link readRunOptions}, but an omitted option keeps its stored value from the previous start. */
export function readStartOptions(given: Fields): UpOptions {
  const dir = typeof given['data'] === 'string' ? given['data'] : defaults.dir
  const forgotten = wordsOf(given['forget']).flatMap((word) => word.match(/[^,]+/g) ?? [])
  const { fields, added } = addStoredOptions(
    given,
    containsCluster(dir) ? withoutDeletedSettings(readStoredOptions(dir)) : {},
    forgotten,
  )
  if (added.length > 0)
    printProgress(`keeping --${added.join(', --')} from the previous start; to turn one off, add --forget NAME`)
  const options = readRunOptions(fields)
  const { backupTo, backupKeyFile, tlsCert, tlsKey } = options
  return { ...options, stored: selectStoredOptions({ ...fields, backupTo, backupKeyFile, tlsCert, tlsKey }) }
}

/** Converts commander's values to `UpOptions`. A string option is a string or absent. The others are already parsed. */
export function readRunOptions(fields: Readonly<Record<string, unknown>>): UpOptions {
  const text = (name: string) => (typeof fields[name] === 'string' ? fields[name] : null)
  const number = (name: string) => (typeof fields[name] === 'number' ? fields[name] : undefined)
  const path = (name: string) => {
    const value = text(name)
    return value === null ? null : resolve(value)
  }
  // An empty environment variable counts as unset.
  const [backupTo, backupKeyFile] = ['backupTo', 'backupKeyFile'].map((name) => text(name) || undefined)
  const [address, passwordFile] = ['address', 'passwordFile'].map((name) => text(name) || undefined)
  return validateOptions({
    dir: text('data') ?? defaults.dir,
    nodes: number('nodes'),
    basePort: number('basePort'),
    fsync: typeof fields['fsync'] === 'boolean' ? fields['fsync'] : undefined,
    pgBin: text('pgBin') === 'path' ? 'path' : path('pgBin'),
    etcdBin: path('etcdBin'),
    listen: resolveListen(text('listen') ?? listenHost),
    listenNodes: fields['listenNodes'] === true,
    zone: text('zone') ?? undefined,
    preferZone: text('preferZone') ?? undefined,
    region: text('region') ?? undefined,
    address: address && parseHost(address),
    peers: peerOptionsOf(text('peers'), text('peersFile'), text('secretFile')),
    password: passwordFile && readSecretFile(resolve(passwordFile)),
    journal: text('journal') ?? undefined,
    journalRetainBytes: number('journalRetain'),
    journalCapBytes: number('journalCap'),
    journalSegmentBytes: number('journalSegment'),
    backtrackMs: number('backtrackWindow'),
    copyRateBytes: number('copyRate') ?? parseRate(defaults.copyRate),
    slotWalBytes: number('slotWal') ?? parseSize(defaults.slotWal),
    verifyEveryMs:
      fields['verifyEvery'] === false ? undefined : (number('verifyEvery') ?? parseDuration(defaults.verifyEvery)),
    threads: number('threads'),
    tlsCert: path('tlsCert'),
    tlsKey: path('tlsKey'),
    logLevel: text('logLevel') ?? defaults.logLevel,
    logFormat: parseLogFormat(text('logFormat') ?? defaults.logFormat),
    logTo: text('logTo') ?? undefined,
    endpoints: endpointsOf(fields['endpoint']),
    readerLag: number('readerLag'),
    readerStaleMs: number('readerStale'),
    pool: poolOf(fields['pool']),
    name: text('name') ?? undefined,
    rdsDeclaration: parseRdsDeclaration(text('rdsDeclare') ?? ''),
    backupTo: backupTo && resolveDestination(backupTo),
    restore: readRestoreOptions(text('restoreFrom') || undefined, text('restoreTime') || undefined),
    backupSchedule: readBackupSchedule(backupTo, fields),
    backupKeyFile: backupKeyFile && resolve(backupKeyFile),
  })
}

/** An empty list is not ignored: without one, a machine with an empty disk would create a second cluster. */
function peerOptionsOf(list: string | null, file: string | null, secretFile: string | null): PeerOptions | undefined {
  if (list === null && file === null && secretFile === null) return undefined
  if (secretFile === null || (list === null) === (file === null))
    throw new AllwriteError(
      'configuration',
      '--secret-file must be specified together with either --peers or --peers-file',
    )
  return { source: file === null ? { list: list ?? '' } : { file: resolve(file) }, secretFile: resolve(secretFile) }
}
