/**
 * `allwrite import URL`: moves a running PostgreSQL server into the cluster (src/import).
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { statfsSync } from 'node:fs'
import { dirname } from 'node:path'
import { AllwriteError } from '../../../../core/errors.ts'
import type { CutoverOptions, ImportContext, Selection } from '../../../../import/index.ts'
import { findAllInPath, locateBinaries } from '../../../../postgres/index.ts'
import { parseConninfo, type Conninfo } from '../../../../wire/libpq/conninfo.ts'
import { findValidPassword } from '../../../data-dir/password.ts'
import { readClusterFile } from '../../../data-dir/cluster-dir.ts'
import { fieldsOf } from '../../../json.ts'
import { exitCodes } from '../../errors.ts'
import { notRunningError } from '../../../processes/unattended.ts'
import { checkedOption, dataOption, examples, wordsOf } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'
import { providePostgres } from '../../pg-bin.ts'
import { readStatus } from '../status.ts'

const jobsMax = 32

const loadImport = () => import('../../../../import/index.ts')
const append = (value: string, earlier: readonly string[] = []): readonly string[] => [...earlier, value]

function parseJobs(text: string): number {
  if (/^[1-9]\d*$/.test(text) && Number(text) <= jobsMax) return Number(text)
  throw new AllwriteError('configuration', `Specify a number from 1 to ${jobsMax}.`)
}

export function addImport(program: Command, done: (exitCode: number) => void): void {
  const choosing = ['database', 'excludeExtension', 'changeLocale']
  program
    .command('import')
    .description(
      'copy a running PostgreSQL server into the cluster and follow its changes; repeat the command to resume',
    )
    .argument('<url>', 'URL or connection string of the source; its password can be in PGPASSWORD')
    .option('--check', 'only list what would fail or differ')
    .addOption(
      new Option('--cutover', 'finish the import after you have stopped the application').conflicts([
        'check',
        ...choosing,
      ]),
    )
    .addOption(
      new Option('--abort', 'remove the import, with the databases and roles that it has created').conflicts([
        'check',
        'cutover',
        ...choosing,
      ]),
    )
    .option('--database <name>', 'import only this database; NAME=NEW_NAME renames it (repeatable)', append)
    .option('--exclude-extension <name>', 'leave this extension out (repeatable)', append)
    .option('--change-locale', 'import into an existing database even if it has another locale')
    .addOption(checkedOption('--jobs <n>', 'tables to copy, index or compare at once', undefined, parseJobs).default(4))
    .option('--way-back <host:port>', 'with --cutover, subscribe the source to the cluster endpoint at this address')
    .option('--no-checksums', 'with --cutover, do not compare the tables that the cluster has followed')
    .option('--pg-bin <dir>', 'directory of pg_dump and pg_restore')
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples(
        'allwrite import postgres://postgres@old.example.com --check',
        'allwrite import postgres://postgres@old.example.com',
        'allwrite import postgres://postgres@old.example.com --cutover',
      ),
    )
    .action(async (url: string, options: unknown, command: Command) => {
      // This replaces the arguments, which other users can read, and which may include a password.
      process.title = 'allwrite import'
      const { cutover, wayBack, checksums } = fieldsOf(options)
      if (cutover !== true && (wayBack !== undefined || checksums === false))
        command.error('error: --way-back and --no-checksums require --cutover')
      done(await run(url, fieldsOf(options)))
    })
}

type Options = Readonly<Record<string, unknown>>

function parseSource(url: string): Conninfo {
  try {
    const conninfo = parseConninfo(url)
    return { ...conninfo, password: conninfo.password ?? process.env['PGPASSWORD'] }
  } catch (thrown) {
    const { message, hint } = AllwriteError.from(thrown)
    throw new AllwriteError('configuration', 'invalid URL of the source', {
      detail: message,
      hint: hint ?? 'Use the form postgres://USER@HOST:PORT/DATABASE.',
    })
  }
}

function parseAddress(text: string): NonNullable<CutoverOptions['wayBack']> {
  const [, host, port] = /^\[?([^\s,/@[\]]+?)\]?:(\d{1,5})$/.exec(text) ?? []
  if (host !== undefined) return { host, port: Number(port) }
  throw new AllwriteError('configuration', 'invalid address for --way-back', {
    hint: 'Specify the HOST:PORT at which the source reaches the cluster endpoint.',
  })
}

async function createContext(url: string, { data, jobs, pgBin }: Options): Promise<ImportContext> {
  const source = parseSource(url)
  const status = await readStatus(String(data))
  if (status.state === 'down') throw notRunningError(String(data))
  const password = (await findValidPassword(status.dir)) ?? process.env['PGPASSWORD']
  const directories =
    typeof pgBin === 'string'
      ? [pgBin]
      : [(await locateBinaries(await providePostgres(undefined))).postgres, ...findAllInPath('pg_dump')].map(dirname)
  const { bavail, bsize } = statfsSync(status.dir)
  return {
    source: { label: 'the source', conninfo: source },
    cluster: { label: 'the cluster', conninfo: { ...parseConninfo(status.cluster), password, sslMode: 'allow' } },
    tools: await (await loadImport()).findDumpTools(directories),
    jobs: Number(jobs),
    disk: { freeBytes: bavail * bsize, nodes: readClusterFile(status.dir)?.members.length ?? 1 },
    report: printProgress,
  }
}

const print = (text: string): void => void process.stdout.write(`${text}\n`)

async function run(url: string, options: Options): Promise<number> {
  const { abortImport, checkImport, cutOver, formatFinding, runImport } = await loadImport()
  const wayBack = typeof options['wayBack'] === 'string' ? parseAddress(options['wayBack']) : undefined
  const context = await createContext(url, options)
  const selection: Selection = {
    databases: wordsOf(options['database']),
    excludedExtensions: wordsOf(options['excludeExtension']),
    changeLocale: options['changeLocale'] === true,
  }
  if (options['check'] === true) {
    const findings = await checkImport(context, selection)
    for (const finding of findings) print(formatFinding(finding))
    if (findings.some(({ severity }) => severity === 'error')) return exitCodes.failed
    print('The source can be imported.')
  } else if (options['abort'] === true) {
    await abortImport(context)
    print('The import has been removed.')
  } else if (options['cutover'] === true) {
    const checksums = options['checksums'] !== false
    for (const name of await cutOver(context, { checksums, wayBack }))
      print(`The source follows the cluster through subscription ${name}.`)
    print('The import is complete. Point the application at the cluster.')
  } else {
    const names = await runImport(context, selection)
    print(`The cluster follows ${names.join(', ')}. Stop the application, and repeat the command with --cutover.`)
  }
  return exitCodes.done
}
