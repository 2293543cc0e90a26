/**
 * Applies the options in `--config FILE`, a YAML mapping from option names to values. The command line and the environment take precedence.
 *
 * @module
 */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { AllwriteError } from '../../core/errors.ts'
import { readOptionFile } from '../config/option-files.ts'
import { parseSwitch } from '../config/options.ts'
import { parseConfigEntries, type ConfigValue } from './config-entries.ts'
import { wordsOf } from './option.ts'

export const withConfigFile = (command: Command, env = 'ALLWRITE_CONFIG'): Command =>
  command
    .addOption(
      new Option(
        '--config <file>',
        'read options from a YAML file with entries such as "zone: a"; the command line and the environment take precedence',
      ).env(env),
    )
    .hook('preAction', () => {
      const path: unknown = command.opts()['config']
      if (typeof path === 'string') applyConfig(command, path, readOptionFile(path))
    })

/** @throws AllwriteError configuration, with one DETAIL line for each invalid line of the file */
const applyConfig = (command: Command, path: string, text: string): void => {
  const wrong: string[] = []
  const values = new Map<string, ConfigValue>()
  for (const entry of parseConfigEntries(text)) {
    try {
      if ('error' in entry) throw new AllwriteError('configuration', entry.error)
      applyOption(command, entry.name, entry.value, values)
    } catch (thrown) {
      if (!(thrown instanceof AllwriteError || thrown instanceof InvalidArgumentError)) throw thrown
      wrong.push(`line ${entry.line}: ${thrown.message}`)
    }
  }
  if (wrong.length === 0) return
  throw new AllwriteError('configuration', `configuration file "${path}" contains errors`, {
    detail: wrong.join('\n'),
    hint: `"allwrite ${command.name()} --help" lists the valid options.`,
  })
}

/** @param values the values of the file's earlier entries, to which this entry is added */
const applyOption = (command: Command, name: string, given: ConfigValue, values: Map<string, ConfigValue>): void => {
  const option = command.options.find(({ long }) => long === `--${name}`)
  if (option === undefined || name === 'config') throw new AllwriteError('configuration', `unknown option "${name}"`)
  const earlier = values.get(name)
  if (earlier !== undefined && !option.variadic && earlier !== given)
    throw new AllwriteError('configuration', `"${name}" already has another value`)
  const value = earlier !== undefined && option.variadic ? [...wordsOf(earlier), ...wordsOf(given)] : given
  values.set(name, value)
  const attribute = option.attributeName()
  if (['cli', 'env'].includes(command.getOptionValueSource(attribute) ?? '')) return
  const parsed = parseValue(option, value)
  // `no-pool: false` must not discard the settings under `pool`, which has the same attribute.
  if (option.negate && parsed === true && command.getOptionValue(attribute) !== false) return
  command.setOptionValueWithSource(attribute, parsed, 'config')
}

const parseValue = (option: Option, value: ConfigValue): unknown => {
  if (typeof value !== 'string') {
    if (option.variadic) return value
    throw new AllwriteError('configuration', `"${option.name()}" takes a single value`)
  }
  if (value === '') throw new AllwriteError('configuration', `"${option.name()}" has no value`)
  const isFlag = !option.required && !option.optional
  if (isFlag || option.flags.endsWith('<on|off>')) return parseBoolean(value) !== option.negate
  return option.parseArg === undefined ? value : option.parseArg(value, undefined)
}

const parseBoolean = (text: string): boolean => {
  if (/^(?:true|yes|on)$/i.test(text)) return true
  return /^(?:false|no|off)$/i.test(text) ? false : parseSwitch(text)
}
