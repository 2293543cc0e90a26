/**
 * `allwrite logs`: prints the logs of all machines in time order. It reads this machine's files itself, so it also works if the cluster
 * is down.
 *
 * @module
 */
import type { Command } from 'commander'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { exitCodes } from '../errors.ts'
import { checkedOption, dataOption, examples } from '../option.ts'
import { parseTime } from '../../config/time.ts'
import { pathsOf, readClusterFile } from '../../data-dir/cluster-dir.ts'
import { findSocketDir, socketsIn } from '../../data-dir/socket-dir.ts'
import { requestSupervisor, sendControlRequest } from '../../control-socket/client.ts'
import { fieldsOf } from '../../json.ts'
import { machineName } from '../../members/credentials.ts'
import { formatJson, formatText } from '../../logs/entries.ts'
import { readLogPages, type LogRequest, type Page } from '../../logs/files.ts'
import { LogMerger } from '../../logs/merge.ts'

const followEveryMs = 500

export function addLogs(program: Command, done: (exitCode: number) => void): void {
  program
    .command('logs')
    .description('print the logs of all machines, merged in time order')
    .option('-f, --follow', 'keep printing new entries')
    .addOption(
      checkedOption('--since <time>', 'omit earlier entries, such as "1 hour ago" or now', undefined, (text) =>
        parseTime(text, Date.now()),
      ),
    )
    .option('--json', 'print each entry as one line of JSON')
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite logs --since "1 hour ago"', 'allwrite logs --follow --since now --json'))
    .action(async (options: unknown) => {
      const { data, follow, since, json } = fieldsOf(options)
      const machines = new Machines(resolve(String(data)))
      const merger = new LogMerger((machine, request) => machines.read(machine, request), Number(since ?? 0))
      const format = json === true ? formatJson : formatText
      // The reader of a pipe, such as head, has seen enough.
      process.stdout.on('error', (error: NodeJS.ErrnoException) =>
        process.exit(error.code === 'EPIPE' ? exitCodes.done : exitCodes.failed),
      )
      if (follow === true) process.once('SIGINT', () => process.exit(exitCodes.done))
      for (; ; await delay(followEveryMs)) {
        for await (const entries of merger.next(await machines.list(), follow === true ? Date.now() : Infinity))
          if (!process.stdout.write(entries.map(format).join(''))) await once(process.stdout, 'drain')
        if (follow !== true) return done(machines.isComplete ? exitCodes.done : exitCodes.incomplete)
      }
    })
}

/** Reads this machine's logs, and those of the others through its supervisor. */
class Machines {
  readonly #dir: string
  readonly #own: string
  readonly #hasOthers: boolean
  /** The machines whose logs are unavailable. Each gets one warning. */
  readonly #missing = new Set<string>()

  constructor(dir: string) {
    const file = readClusterFile(dir)
    // A failed first start leaves only its logs.
    if (file === undefined && !existsSync(pathsOf(dir).run))
      throw new AllwriteError('configuration', `there is no cluster in "${dir}"`, {
        hint: 'Specify the data directory with --data.',
      })
    this.#dir = dir
    this.#own = machineName(file?.machine ?? 1)
    this.#hasOthers = file?.machine !== undefined
  }

  get isComplete(): boolean {
    return this.#missing.size === 0
  }

  async list(): Promise<readonly string[]> {
    const status = await requestSupervisor(this.#dir, 'status').catch(() => undefined)
    if (status !== undefined) this.#missing.delete('the other machines')
    else if (this.#hasOthers) this.#warn('the other machines', "this machine's supervisor is not running")
    const others = (status?.machines ?? []).filter(({ id }) => id !== this.#own)
    for (const { id, state } of others) if (state === 'away') this.#warn(id, 'it is not responding')
    return [this.#own, ...others.filter(({ state }) => state !== 'away').map(({ id }) => id)]
  }

  async read(machine: string, logs: LogRequest): Promise<readonly Page[]> {
    if (machine === this.#own) return readLogPages(this.#dir, logs)
    try {
      const runtime = findSocketDir(this.#dir)
      const result =
        runtime && (await sendControlRequest(socketsIn(runtime).control, { command: 'logs', machine, logs }))
      if (!result || result.pages === undefined) throw new AllwriteError('unavailable', 'the supervisor has exited')
      this.#missing.delete(machine)
      return result.pages
    } catch (thrown) {
      this.#warn(machine, AllwriteError.from(thrown).message)
      return []
    }
  }

  #warn(machine: string, reason: string): void {
    if (!this.#missing.has(machine))
      process.stderr.write(`allwrite: warning: the logs of ${machine} are missing: ${reason}\n`)
    this.#missing.add(machine)
  }
}
