/**
 * Runs the real journal process as a supervisor does, for tests that kill it, restart it with another configuration, or
 * send it messages.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { entryPointPath } from '../installation/paths.ts'
import type { AppendId } from '../core/writeset.ts'
import { appendId, payloadOf, readAll } from '../journal/testing/compliance.ts'
import { connectFileJournal } from '../journal/file/client.ts'
import type { FileJournal } from '../journal/file/client.ts'

const program = entryPointPath('journal')

export interface JournalProcess extends AsyncDisposable {
  readonly directory: string
  readonly socketPath: string
  /** A client that reconnects automatically after a restart. */
  readonly journal: FileJournal
  /** All messages received from this process and its predecessors. */
  readonly messages: readonly Message[]
  /**
   * Starts the process with these configuration fields, and resolves when it is ready.
   *
   * @throws Error with the process's own message if it exits instead
   */
  start(config?: Readonly<Record<string, unknown>>): Promise<void>
  send(message: object): void
  /** Sends the signal (SIGTERM by default), and resolves when the process has exited. */
  end(signal?: NodeJS.Signals): Promise<void>
}

type Message = Readonly<Record<string, unknown>>

interface Follower extends Disposable {
  send(message: object): void
}

/** Connects to a process's control channel as soon as it listens, as its supervisor does (control/ipc/channel.ts). */
const follow = (path: string, onMessage: (message: Message) => void): Follower => {
  let socket: Socket
  let again: NodeJS.Timeout | undefined
  const open = (): void => {
    socket = connect({ path }).on('error', () => (again = setTimeout(open, 20)))
    const lines = createInterface({ input: socket }).on('error', () => undefined)
    lines.on('line', (line) => onMessage(JSON.parse(line) as Message))
  }
  open()
  return {
    send: (message) => void socket.write(`${JSON.stringify(message)}\n`),
    [Symbol.dispose]() {
      clearTimeout(again)
      socket.destroy()
    },
  }
}

/** Creates a directory and a socket path for a journal process, without starting it. */
export const journalProcess = (): JournalProcess => {
  const directory = mkdtempSync(join(tmpdir(), 'allwrite-journal-'))
  const socketPath = join(directory, 'socket')
  const configPath = join(directory, 'config')
  const journal = connectFileJournal({ socketPath })
  const channelPath = join(directory, 'process')
  const messages: Message[] = []
  let child: ChildProcess | undefined
  let follower: Follower | undefined
  const end = async (signal: NodeJS.Signals = 'SIGTERM'): Promise<void> => {
    const ending = child
    child = undefined
    if (ending !== undefined && ending.exitCode === null && ending.signalCode === null) {
      ending.kill(signal)
      await once(ending, 'exit')
    }
    follower?.[Symbol.dispose]()
  }
  return {
    directory,
    socketPath,
    journal,
    messages,
    async start(config = {}) {
      writeFileSync(configPath, JSON.stringify({ dir: join(directory, 'journal'), socketPath, ...config }))
      const started = spawn(process.execPath, [program, configPath, channelPath], { stdio: 'ignore' })
      child = started
      await new Promise<void>((resolve, reject) => {
        follower = follow(channelPath, (message) => {
          messages.push(message)
          if (message['type'] === 'ready') resolve()
          if (message['type'] === 'fatal') reject(new Error(String(message['message'])))
        })
        started.once('exit', (code, signal) => reject(new Error(`ended: ${signal ?? code}`)))
      })
    },
    send: (message) => follower?.send(message),
    end,
    async [Symbol.asyncDispose]() {
      await journal[Symbol.asyncDispose]()
      await end('SIGKILL')
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

const entryBytes = 200

interface Answered {
  readonly id: AppendId
  readonly position: number
}

export interface Appends {
  /** The number of appends acknowledged so far. */
  readonly count: number
  /** The highest append latency, ms. */
  readonly msMax: number
  /** Adds a node that appends on this machine. */
  add(machine: JournalProcess): void
  /** Stops appending, and resolves when no append is in flight. */
  stop(): Promise<readonly Answered[]>
}

/** Starts one simulated node per machine, which appends entries sequentially to that machine's journal. */
export const startAppends = (machines: readonly JournalProcess[]): Appends => {
  let msMax = 0
  const answered: Answered[] = []
  const loops: Promise<void>[] = []
  let isOver = false
  const add = ({ journal }: JournalProcess): void => {
    const node = loops.length + 1
    const append = async (): Promise<void> => {
      for (let number = 0; !isOver; number++) {
        const id = appendId(node, number)
        const begun = performance.now()
        answered.push({ id, position: await journal.append(id, payloadOf(id, entryBytes)) })
        msMax = Math.max(msMax, performance.now() - begun)
      }
    }
    loops.push(append())
  }
  for (const machine of machines) add(machine)
  return {
    get count() {
      return answered.length
    },
    get msMax() {
      return msMax
    },
    add,
    async stop() {
      isOver = true
      await Promise.all(loops)
      return answered
    },
  }
}

/** Appends `count` entries concurrently. */
export const appendMany = ({ journal }: JournalProcess, count: number, node = 3): Promise<readonly Answered[]> =>
  Promise.all(
    Array.from({ length: count }, async (_, number) => {
      const id = appendId(node, number)
      return { id, position: await journal.append(id, payloadOf(id, entryBytes)) }
    }),
  )

/**
 * Asserts that the entries that each machine retains are exactly the acknowledged ones, each at its acknowledged
 * position.
 */
export const assertSameEntries = async (
  machines: readonly JournalProcess[],
  answered: readonly Answered[],
): Promise<void> => {
  const tails = await Promise.all(machines.map(({ journal }) => journal.tail()))
  for (const { last } of tails) assert.equal(last, answered.length)
  const places = new Map(answered.map(({ id, position }) => [position, id]))
  for (const [at, { journal }] of machines.entries()) {
    const { first, last } = tails[at]!
    for (const { position, id } of await readAll(journal, first, last)) assert.deepEqual(id, places.get(position))
  }
}
