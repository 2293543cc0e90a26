/**
 * Runs commands exactly as the manual prints them, after substituting placeholders such as `URL` and `/mnt/backups`.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { after } from 'node:test'
import { run } from './tools.ts'
import { until } from './wait.ts'

export interface TerminalOptions {
  /** The working directory. */
  readonly folder: string
  readonly env: Readonly<Record<string, string>>
  /** Maps placeholders in the manual to their values. The caller may add entries later. */
  readonly own: ReadonlyMap<string, string>
  /** A prefix for each command, such as the one that enters a test bed host. */
  readonly enter?: readonly string[]
}

export interface Running {
  /** Returns what the command has printed so far. */
  output(): string
  /** Sends Ctrl-C, and resolves when the command has exited cleanly. */
  end(): Promise<void>
}

export interface Terminal {
  /** Resolves with what the command printed; rejects unless it exits with 0. */
  readonly type: (command: string, env?: Readonly<Record<string, string>>) => Promise<string>
  /** Starts a command that stays in the foreground, and resolves when its output matches `ready`. */
  readonly begin: (command: string, ready: RegExp, env?: Readonly<Record<string, string>>) => Promise<Running>
}

const startMsMax = 180_000
/** Installation can be slow on a machine that is busy with other builds. */
const msMax = 900_000

/** The function that interrupts each command that is still in the foreground. */
const interrupts = new Set<() => void>()

// The commands that a failed test has left running would keep the test file from ending.
after(() => {
  for (const interrupt of interrupts) interrupt()
})

export const openTerminal = ({ folder, env, own, enter = [] }: TerminalOptions): Terminal => {
  const wordsOf = (command: string): readonly string[] => {
    let text = command
    for (const [theirs, ours] of own) text = text.replaceAll(theirs, ours)
    return [...enter, 'sh', '-c', text]
  }
  return {
    async type(command, more) {
      const [program = '', ...words] = wordsOf(command)
      const { code, stdout, stderr } = await run(program, words, { cwd: folder, env: { ...env, ...more }, msMax })
      assert.equal(code, 0, `${command}\n${stdout}${stderr}`)
      return stdout + stderr
    },
    async begin(command, ready, more) {
      const [program = '', ...words] = wordsOf(`exec ${command}`)
      const child = spawn(program, words, {
        cwd: folder,
        env: { ...process.env, ...env, ...more },
        stdio: ['ignore', 'pipe', 'pipe'],
        detached: true,
      })
      /** Signals the whole process group, as a terminal does. */
      const interrupt = (): boolean => process.kill(-(child.pid ?? 0), 'SIGINT')
      interrupts.add(interrupt)
      child.once('exit', () => interrupts.delete(interrupt))
      let printed = ''
      for (const stream of [child.stdout, child.stderr])
        stream.setEncoding('utf8').on('data', (text: string) => (printed += text))
      const hasEnded = (): boolean => child.exitCode !== null || child.signalCode !== null
      try {
        await until(command, () => ready.test(printed) || hasEnded(), { msMax: startMsMax })
        assert.match(printed, ready, command)
      } catch (error) {
        if (!hasEnded()) interrupt()
        throw error
      }
      return {
        output: () => printed,
        async end() {
          interrupt()
          await until(`${command} has ended`, hasEnded)
          // After its child has exited cleanly, npm exits with the signal that it received.
          assert(child.exitCode === 0 || child.signalCode === 'SIGINT', `${command}\n${printed}`)
        },
      }
    },
  }
}
