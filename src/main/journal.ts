/**
 * The journal process. It locks one journal directory and serves it on a Unix socket. The directory is either the
 * journal itself, this machine's copy of a journal in etcd, or a follower's copy of the journal on another machine.
 *
 * Contract: argv[2] names a JSON file `{dir, socketPath, retainBytes?, retainMs?, capBytes?, segmentBytes?}`. For a
 * journal in etcd, the file also has `{etcd, machine?, move?, isWitness?, donors?}`, and in a cluster with
 * regions `{regions}`. argv[3] is the socket on which the
 * process reports (control/ipc/channel.ts). It exits with status 0 on SIGTERM or SIGINT, and with 1 after any failure. It
 * never continues after a failed write or sync. It may be killed at any time, because every append that it has
 * acknowledged is on disk.
 *
 * It sends `ready` when it is listening, `progress` during a long start, and `trouble` with the current etcd problem,
 * or null once that is resolved. It receives `etcd` when the etcd membership has changed, and `reopen` when its
 * configuration has changed.
 * With regions, it also sends `region` and receives `reconfigure`.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { logLimitsOf } from '../control/logs/options.ts'
import { openChannel } from '../control/ipc/channel.ts'
import type { ParentMessage } from '../control/ipc/messages.ts'
import { AllwriteError } from '../core/errors.ts'
import { parseEtcdAddress } from '../journal/etcd/address.ts'
import { Members } from '../journal/etcd/members.ts'
import type { ProblemListener } from '../journal/etcd/problems.ts'
import { readLocalState } from '../journal/etcd/local-state.ts'
import { machineMax, openEtcdJournal } from '../journal/etcd/open.ts'
import { lockJournalDirectory } from '../journal/file/lock.ts'
import { nodeDisk } from '../journal/file/disk.ts'
import type { Log } from '../journal/file/recover.ts'
import { openStore } from '../journal/file/store.ts'
import { readIdentity } from '../journal/regions/history.ts'
import { openFollowerJournal, type FollowerJournal } from '../journal/regions/open.ts'
import { RegionService, type RegionSettings } from '../journal/regions/service.ts'
import type { Upstreams } from '../journal/regions/follower.ts'
import { logBytesMax, startLogRotation } from '../postgres/index.ts'

interface JournalConfig {
  readonly dir: string
  readonly socketPath: string
  /** The address of the etcd that stores the journal. */
  readonly etcd?: string
  /** This machine's number among those that share the etcd, starting at 1. */
  readonly machine: number
  /** If true and etcd is empty, the directory's file journal moves to etcd. It has no effect after the move. */
  readonly move: boolean
  /** Unix sockets that are forwarded to the other machines' journal processes. */
  readonly donors: readonly string[]
  /** True if this machine has no nodes. */
  readonly isWitness: boolean
  readonly regions?: RegionSettings
  readonly retainBytes?: number
  readonly retainMs?: number
  readonly capBytes?: number
  readonly segmentBytes?: number
}

const readConfig = (path: string | undefined): JournalConfig => {
  if (path === undefined) throw new AllwriteError('configuration', 'usage: journal CONFIG.json')
  // Only a supervisor writes the region settings.
  const value: { readonly regions?: RegionSettings } | null = JSON.parse(readFileSync(path, 'utf8'))
  const fields: Record<string, unknown> = typeof value === 'object' && value !== null ? { ...value } : {}
  const { dir, socketPath, etcd, machine = 1, move = false, isWitness = false, donors = [] } = fields
  if (typeof dir !== 'string' || typeof socketPath !== 'string') {
    throw new AllwriteError('configuration', `${path}: "dir" and "socketPath" must be strings`)
  }
  if (typeof machine !== 'number' || !Number.isInteger(machine) || machine < 1 || machine > machineMax) {
    throw new AllwriteError('configuration', `${path}: "machine" must be a number from 1 to ${machineMax}`)
  }
  if (typeof move !== 'boolean' || typeof isWitness !== 'boolean') {
    throw new AllwriteError('configuration', `${path}: "move" and "isWitness" must be true or false`)
  }
  if (!Array.isArray(donors) || !donors.every((donor) => typeof donor === 'string')) {
    throw new AllwriteError('configuration', `${path}: "donors" must be a list of strings`)
  }
  return {
    dir,
    socketPath,
    machine,
    move,
    isWitness,
    donors,
    ...(typeof etcd === 'string' ? { etcd } : {}),
    ...(value?.regions !== undefined && { regions: value.regions }),
    ...limit(fields, 'retainBytes'),
    ...limit(fields, 'retainMs'),
    ...limit(fields, 'capBytes'),
    ...limit(fields, 'segmentBytes'),
  }
}

const limit = (fields: Readonly<Record<string, unknown>>, name: string): Record<string, number> => {
  const value = fields[name]
  if (value === undefined) return {}
  if (typeof value !== 'number' || !Number.isSafeInteger(value) || value <= 0) {
    throw new AllwriteError('configuration', `"${name}" must be a positive number`)
  }
  return { [name]: value }
}

/**
 * How long to search for the etcd leader before the journal moves to etcd, in ms. The leader can also be found later.
 */
const leaderMsMax = 1_000

const log: Log = (level, message) =>
  void process.stderr.write(`${new Date().toISOString()} ${level.toUpperCase()}  ${message}\n`)

const [, , configPath, channelPath] = process.argv
let onMessage: (message: ParentMessage) => void = () => undefined
let replaceMembers: (address: string) => void = () => undefined
const { sendMessage: send, sendFinalMessage: sendFinal } = await openChannel({
  path: channelPath,
  dir: dirname(configPath ?? ''),
  onMessage: (message) => onMessage(message),
})

const progress = (text: string): void => send({ type: 'progress', text, joining: false })

/** Logs a message. Warnings and errors about etcd concern the operator, so "allwrite up" shows them too. */
const logLine: Log = (level, message) => {
  log(level, message)
  if (level !== 'info') progress(message.replace(/^journal: /, ''))
}

const describe = (thrown: unknown): string =>
  thrown instanceof AllwriteError
    ? [thrown.message, thrown.detail, thrown.hint].filter((line) => line !== undefined).join(' ')
    : String(thrown)

const isAway = (thrown: unknown): boolean => thrown instanceof AllwriteError && thrown.code === 'unavailable'

const onTrouble: ProblemListener = (text, isAway) => send({ type: 'trouble', text, isAway })
const onFatal = (): never => process.exit(1)
const service = new RegionService({ onStatus: (status) => send({ type: 'region', status }), onTrouble })
const { serve } = service

/** Opens the directory as a standalone file journal. */
const openOwn = async ({ dir, socketPath, ...limits }: JournalConfig): Promise<AsyncDisposable> => {
  nodeDisk.makeDirectory(dir)
  if (readLocalState(dir) !== undefined) {
    throw new AllwriteError(
      'configuration',
      `"${dir}" is a local copy of a journal in etcd; specify that etcd cluster with --journal`,
    )
  }
  const lock = await lockJournalDirectory(dir)
  const store = await openStore({ directory: dir, ...limits, log, onFatal })
  const server = await serve({ store, socketPath, log })
  return {
    async [Symbol.asyncDispose]() {
      await store[Symbol.asyncDispose]()
      await server[Symbol.asyncDispose]()
      await lock[Symbol.asyncDispose]()
    },
  }
}

const openInEtcd = (config: JournalConfig, members: Members): Promise<AsyncDisposable> => {
  replaceMembers = (address) => members.replace(parseEtcdAddress(address))
  const callbacks = { log: logLine, progress, onTrouble, onFatal, serve }
  const hasRegions = config.regions !== undefined
  return openEtcdJournal({ ...config, ...callbacks, directory: config.dir, members, hasRegions })
}

const openFollower = (
  config: JournalConfig,
  identity: string,
  upstreams: Upstreams,
  restart: boolean,
): Promise<FollowerJournal> =>
  openFollowerJournal({
    ...config,
    directory: config.dir,
    identity: Buffer.from(identity, 'hex'),
    upstreams,
    restart,
    log: logLine,
    serve,
    onFatal,
    onReceived: (bytes) => (service.receivedBytes += bytes),
    onTrimmed() {
      logLine('warn', 'journal: the primary region has trimmed entries that this machine lacks; its nodes are rebuilt')
      enqueue(() => open(true))
    },
  })

let journal: AsyncDisposable | undefined
/** The same as `journal` if that is a follower. */
let follower: FollowerJournal | undefined
let openedKind = ''

const kindOf = ({ etcd, regions }: JournalConfig): string =>
  regions?.upstreams !== undefined ? 'follower' : etcd === undefined ? 'file' : 'etcd'

/** @param restart if true, a follower discards its store */
const open = async (restart = false): Promise<void> => {
  const config = readConfig(configPath)
  const { regions } = config
  const members = config.etcd === undefined ? undefined : new Members(parseEtcdAddress(config.etcd))
  // Agents wait once the old journal is closed, so find the leader and open the connection first.
  if (journal !== undefined) await members?.findLeader(AbortSignal.timeout(leaderMsMax))
  const before = journal
  journal = follower = undefined
  await before?.[Symbol.asyncDispose]()
  if (regions !== undefined) await requireIdentity(config, regions)
  service.configure(regions)
  if (regions?.upstreams === undefined)
    journal = await (members === undefined ? openOwn(config) : openInEtcd(config, members))
  else journal = follower = await openFollower(config, regions.identity, regions.upstreams, restart)
  openedKind = kindOf(config)
  send({ type: 'ready', postgresPid: null })
}

/** After a failover, the supervisor converts the directory. Only a copy may start from an empty one. */
const requireIdentity = async (config: JournalConfig, { identity }: RegionSettings): Promise<void> => {
  const stored = await readIdentity(config.dir)
  if (stored === identity || (stored === undefined && kindOf(config) !== 'file')) return
  throw new AllwriteError('unavailable', `"${config.dir}" does not contain the journal of the current epoch`)
}

const reconfigure = async (): Promise<void> => {
  const config = readConfig(configPath)
  if (kindOf(config) !== openedKind) return open()
  if (config.regions?.upstreams !== undefined) await follower?.follow(config.regions.upstreams)
  service.configure(config.regions)
}

let queue = Promise.resolve()
/** Runs one change at a time. After a failure, the process exits and no further change runs. */
const enqueue = (change: () => Promise<void>): void => {
  queue = queue.then(change).catch((error: unknown) => new Promise<void>(() => fail(error)))
}

const fail = (error: unknown): void => {
  log('error', `journal: ${describe(error)}`)
  const end = (): void => process.exit(1)
  // The supervisor shows this message to the user waiting for the start.
  sendFinal({ type: 'fatal', message: describe(error), mayPass: isAway(error) }).then(end, end)
}

const listen = (): void => {
  let stopping = false
  const stop = async (): Promise<void> => {
    if (stopping) return
    stopping = true
    // Do not wait for a start in progress. It may take long, and it can be interrupted at any point.
    await journal?.[Symbol.asyncDispose]()
    process.exit(0)
  }
  const end = (): void => {
    void stop().catch((error: unknown) => {
      log('error', `journal: ${describe(error)}`)
      process.exit(1)
    })
  }
  process.on('SIGTERM', end)
  process.on('SIGINT', end)
  onMessage = (message) => {
    if (message.type === 'reopen') enqueue(open)
    if (message.type === 'reconfigure') enqueue(reconfigure)
    if (message.type !== 'etcd') return
    try {
      replaceMembers(message.address)
    } catch (error) {
      log('error', `journal: ${describe(error)}`)
    }
  }
}

// The journal keeps running if the disk is too full even for its log. Rejected clients receive the same error.
process.stderr.on('error', () => undefined)
if (configPath !== undefined) {
  startLogRotation(join(dirname(configPath), 'journal.log'), logLimitsOf(dirname(configPath)))
  // The supervisor reads and rotates etcd's log. The higher bound takes effect only while no supervisor runs.
  startLogRotation(join(dirname(configPath), 'etcd', 'etcd.log'), { bytesMax: 1.25 * logBytesMax })
}
listen()
enqueue(open)
