/**
 * `allwrite psql [node]`: opens a SQL prompt on the cluster endpoint or on one node. It uses the machine's psql, the
 * psql of the installed PostgreSQL, or the built-in prompt, in that order.
 *
 * @module
 */
import type { Command } from 'commander'
import { spawn } from 'node:child_process'
import { delimiter } from 'node:path'
import { Readable } from 'node:stream'
import { AllwriteError } from '../../../core/errors.ts'
import { parseNodeName } from '../../../core/ids.ts'
import { condaForgeBinDir, systemCode } from '../../../postgres/index.ts'
import { fieldsOf } from '../../json.ts'
import { appUser } from '../../config/options.ts'
import { findValidPassword, withPassword } from '../../data-dir/password.ts'
import { exitCodes } from '../errors.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { readStatus } from './status.ts'

export function addPsql(program: Command, done: (exitCode: number) => void): void {
  program
    .command('psql')
    .description('open a SQL prompt connected to the cluster endpoint or to one node')
    .argument('[node]', 'node to connect to, such as n1 (default: the cluster endpoint)')
    .argument('[arguments...]', 'arguments to pass to psql; the built-in prompt supports only -c')
    .addOption(dataOption())
    .option('--shell', 'use the built-in prompt even if psql is installed')
    .allowUnknownOption()
    .addHelpText(
      'after',
      examples(
        'allwrite psql',
        'allwrite psql n2',
        "allwrite psql n2 -c 'select 1'",
        "echo 'select 1' | allwrite psql",
      ),
    )
    .action(async (first: string | undefined, rest: readonly string[], options: unknown) => {
      const { data, shell } = fieldsOf(options)
      const node = first === undefined ? undefined : parseNodeName(first)
      const words = first === undefined || node !== undefined ? rest : [first, ...rest]
      const status = await readStatus(String(data))
      if (status.state === 'down') {
        throw new AllwriteError('unavailable', 'the cluster is down', { hint: 'Start it with "allwrite up".' })
      }
      const url = node === undefined ? status.cluster : status.nodes.find(({ id }) => id === `n${node}`)?.url
      if (url === undefined) {
        throw new AllwriteError('configuration', `there is no node ${first}`, {
          detail: `The cluster has ${status.nodes.map(({ id }) => id).join(', ')}.`,
        })
      }
      const password = await findValidPassword(status.dir)
      if (password === undefined)
        printProgress(
          `the password of "${appUser}" was changed; using PGPASSWORD, ~/.pgpass or the psql password prompt`,
        )
      const known = withPassword(url, password)
      const code = shell === true ? undefined : await runPsql(known, words)
      done(code ?? (await prompt(known, words)))
    })
}

async function prompt(url: string, words: readonly string[]): Promise<number> {
  const input = words.length === 0 ? process.stdin : parseCommandArguments(words)
  const { runShell } = await import('../../shell/shell.ts')
  return runShell(url, { input, output: process.stdout, errors: process.stderr })
}

/**
 * Returns the `-c` arguments as an input stream for the built-in prompt.
 * @throws AllwriteError configuration if an argument is supported only by psql
 */
export function parseCommandArguments(words: readonly string[]): Readable {
  const lines: string[] = []
  for (let at = 0; at < words.length; at++) {
    const word = words[at] ?? ''
    const text = word === '-c' || word === '--command' ? words[++at] : /^(?:-c|--command=)([^]+)$/.exec(word)?.[1]
    if (text === undefined) {
      throw new AllwriteError('configuration', `the built-in prompt does not support "${word}"`, {
        detail: 'The built-in prompt is used if psql is not installed or --shell is specified.',
        hint: "Use -c 'statement', pass statements on standard input, or install PostgreSQL's psql client.",
      })
    }
    lines.push(text.startsWith('\\') ? `${text}\n` : `${text}\n;\n`)
  }
  return Readable.from(lines)
}

/**
 * Runs psql and returns its exit code, or undefined if it is not installed. The password is passed in the environment,
 * which only the owner can read, because every user can see arguments in `ps`.
 */
function runPsql(url: string, words: readonly string[]): Promise<number | undefined> {
  const { hostname, port, username, password, pathname } = new URL(url)
  const env = {
    ...process.env,
    PGHOST: hostname,
    PGPORT: port,
    PGUSER: decodeURIComponent(username),
    ...(password === '' ? {} : { PGPASSWORD: decodeURIComponent(password) }),
    PGDATABASE: pathname.slice(1),
    PATH: [process.env['PATH'], condaForgeBinDir()].filter(Boolean).join(delimiter),
  }
  // Leave Ctrl-C to psql, which cancels the running statement.
  const ignore = () => undefined
  process.on('SIGINT', ignore)
  return new Promise((resolve, reject) => {
    const child = spawn('psql', words, { stdio: 'inherit', env })
    child.once('error', (error) => {
      process.off('SIGINT', ignore)
      if (systemCode(error) === 'ENOENT') resolve(undefined)
      else reject(new AllwriteError('unavailable', `could not run psql: ${error.message}`))
    })
    child.once('exit', (code) => {
      process.off('SIGINT', ignore)
      resolve(code ?? exitCodes.failed)
    })
  })
}
