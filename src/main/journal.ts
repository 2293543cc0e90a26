/**
 * The journal process. It locks one journal directory and serves it on a Unix socket. The directory is either the
 * journal itself or this machine's copy of a journal in etcd.
 *
 * Contract: argv[2] names a JSON file `{dir, socketPath, retainBytes?, retainMs?, capBytes?, segmentBytes?}`. For a
 * journal in etcd, the file also has `{etcd, machine?, move?, isWitness?, donors?}`. argv[3] is the socket on which the
 * process reports (control/ipc/channel.ts). It exits with status 0 on SIGTERM or SIGINT, and with 1 after any failure. It
 * never continues after a failed write or sync. It may be killed at any time, because every append that it has
 * acknowledged is on disk.
 *
 * It sends `ready` when it is listening, `progress` during a long start, and `trouble` with the current etcd problem,
 * or null once that is resolved. It receives `etcd` when the etcd membership has changed, and `reopen` when its
 * configuration has changed.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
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
import { serveJournal } from '../journal/file/server.ts'
import { openStore } from '../journal/file/store.ts'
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
  readonly retainBytes?: number
  readonly retainMs?: number
  readonly capBytes?: number
  readonly segmentBytes?: number
}

const readConfig = (path: string | undefined): JournalConfig => {
  if (path === undefined) throw new AllwriteError('configuration', 'usage: journal CONFIG.json')
  const value: unknown = JSON.parse(readFileSync(path, 'utf8'))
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

const log: Log = (level, message) => void process.stderr.write(`${level.toUpperCase()}  ${message}\n`)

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
  const store = await openStore({ directory: dir, ...limits, log, onFatal: () => process.exit(1) })
  const server = await serveJournal({ store, socketPath, log })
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
  const onTrouble: ProblemListener = (text, isAway) => send({ type: 'trouble', text, isAway })
  const onFatal = (): never => process.exit(1)
  return openEtcdJournal({ ...config, directory: config.dir, members, log: logLine, progress, onTrouble, onFatal })
}

let journal: AsyncDisposable | undefined

const open = async (): Promise<void> => {
  const config = readConfig(configPath)
  const members = config.etcd === undefined ? undefined : new Members(parseEtcdAddress(config.etcd))
  // Agents wait once the old journal is closed, so find the leader and open the connection first.
  if (journal !== undefined) await members?.findLeader(AbortSignal.timeout(leaderMsMax))
  const before = journal
  journal = undefined
  await before?.[Symbol.asyncDispose]()
  journal = await (members === undefined ? openOwn(config) : openInEtcd(config, members))
  send({ type: 'ready', postgresPid: null })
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
    if (message.type === 'reopen') open().catch(fail)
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
  startLogRotation(join(dirname(configPath), 'journal.log'))
  // The supervisor reads and rotates etcd's log. The higher bound takes effect only while no supervisor runs.
  startLogRotation(join(dirname(configPath), 'etcd', 'etcd.log'), 1.25 * logBytesMax)
}
listen()
open().catch(fail)
