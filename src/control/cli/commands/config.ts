/**
 * `allwrite config show`, `set`, `unset` and `apply`.
 *
 * @module
 */
import { InvalidArgumentError, type Command } from 'commander'
import { resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { parseSettings } from '../../../postgres/index.ts'
import { parseHba } from '../../../wire/hba/rules.ts'
import { readTextFile } from '../../../wire/text-file.ts'
import { readStatus } from './status.ts'
import { notRunningError } from '../../processes/unattended.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { requestSupervisor } from '../../control-socket/client.ts'
import { fieldsOf, type Fields } from '../../json.ts'
import { readDocuments } from '../../registry/local-store.ts'
import { requireStorableSize } from '../../settings/change.ts'
import { readLocalText } from '../../settings/local-files.ts'
import type { ConfigurationStatus, FileName, SettingsRequest } from '../../model/settings.ts'

const pollEveryMs = 250

export function addConfig(program: Command): void {
  const parent = program.command('config').description('show or change postgresql.conf and pg_hba.conf on all machines')
  const add = (name: string, description: string, ...lines: readonly string[]): Command =>
    parent
      .command(name)
      .description(description)
      .addOption(dataOption())
      .addHelpText('after', examples(...lines.map((line) => `allwrite config ${name} ${line}`.trim())))
  const addChange: typeof add = (...words) =>
    add(...words).option('--no-wait', 'return when the change is stored, without waiting for the machines to apply it')

  add('show', "print the cluster's postgresql.conf", '', '--hba')
    .option('--hba', 'print pg_hba.conf instead')
    .action((options: unknown) => show(fieldsOf(options)))
  addChange('set', 'change settings on all machines, with a rolling restart if necessary', 'work_mem=16MB jit=off')
    .argument('<settings...>', 'assignments of the form NAME=VALUE', addAssignment)
    .action((values: [string, string][], options: unknown) => change({ action: 'set', values }, fieldsOf(options)))
  addChange('unset', 'return settings to their defaults on all machines', 'work_mem')
    .argument('<names...>', 'names of the settings')
    .action((names: readonly string[], options: unknown) =>
      change({ action: 'set', values: names.map((name) => [name, null]) }, fieldsOf(options)),
    )
  addChange(
    'apply',
    'replace whole files on all machines; if they are unchanged, do nothing',
    '--postgresql-conf postgresql.conf --hba pg_hba.conf',
  )
    .option('--postgresql-conf <file>', 'the new postgresql.conf')
    .option('--hba <file>', 'the new pg_hba.conf')
    .action((options: unknown, command: Command) => apply(fieldsOf(options), command))
}

function addAssignment(text: string, earlier: readonly [string, string][] = []): readonly [string, string][] {
  const at = text.indexOf('=')
  if (at < 1) throw new InvalidArgumentError('Expected NAME=VALUE, such as work_mem=16MB.')
  return [...earlier, [text.slice(0, at).trim(), text.slice(at + 1)]]
}

async function show({ data, hba }: Fields): Promise<void> {
  const name = hba === true ? 'pg_hba.conf' : 'postgresql.conf'
  const { dir } = await readStatus(String(data))
  const stored = readDocuments(dir).settings?.[name]
  if (stored === undefined) printProgress(`no ${name} is stored for the cluster; this machine uses the following`)
  process.stdout.write(stored?.text ?? (await readLocalText(dir, name)))
}

async function apply(options: Fields, command: Command): Promise<void> {
  const paths = [
    ['postgresql.conf', options['postgresqlConf'], parseSettings],
    ['pg_hba.conf', options['hba'], parseHba],
  ] as const
  const texts: { [Name in FileName]?: string } = {}
  for (const [name, path, parse] of paths) {
    if (typeof path !== 'string') continue
    const text = await readTextFile(path)
    if (text === undefined) throw new AllwriteError('configuration', `file "${path}" does not exist`)
    requireStorableSize(name, text)
    // The supervisor parses the file too, but its errors could not name the path.
    parse(text, path)
    texts[name] = text
  }
  if (Object.keys(texts).length === 0) command.error('error: --postgresql-conf or --hba is required')
  await change({ action: 'apply', texts }, options)
}

async function change(config: SettingsRequest, { data, wait }: Fields): Promise<void> {
  const dir = resolve(String(data))
  if (!(await requestSupervisor(dir, { command: 'config', config }, printProgress))) throw notRunningError(dir)
  if (wait === false) return
  const { unknownMachines } = await waitUntilApplied(dir)
  for (const machine of unknownMachines) printProgress(`${machine} is not responding, and applies it when it returns`)
  printProgress(`the configuration is in effect on all ${unknownMachines.length > 0 ? 'other ' : ''}machines`)
}

/** The supervisors continue if this command is interrupted. @throws AllwriteError if a machine cannot apply the change */
async function waitUntilApplied(dir: string): Promise<ConfigurationStatus> {
  for (let shown = ''; ; await delay(pollEveryMs)) {
    const status = (await requestSupervisor(dir, 'status'))?.configuration
    if (status === undefined) throw notRunningError(dir)
    const { errors, pendingMachines, pendingRestart } = status
    if (errors.length > 0) {
      throw new AllwriteError('configuration', 'the configuration is stored, but is not in effect everywhere', {
        detail: errors.join('\n'),
        hint: 'Fix the cause, or revert the change with "allwrite config".',
      })
    }
    if (pendingMachines.length > 0) continue
    if (pendingRestart.length === 0) return status
    const text = `rolling restart: waiting for ${pendingRestart.join(', ')}`
    if (text !== shown) printProgress(text)
    shown = text
  }
}
