/**
 * The checks that apply to every command's options, wherever their values come from. The placeholder in an option's flags, such as
 * `<file>`, determines its type.
 *
 * @module
 */
import { InvalidArgumentError, type Command, type Option } from 'commander'
import { parseDestination, parsePath } from '../config/paths.ts'
import { asArgumentParser } from './option.ts'

const parsers: Readonly<Record<string, (text: string) => string>> = {
  dir: parsePath,
  file: parsePath,
  place: parseDestination,
}

/** Users expect a repetition of these options to add a value. For other options, the last value overrides the earlier ones. */
const singleUse = /^--(?:backup-to|to|from|peers|peers-file|rds-declare|table|database|role|kind|trust|revoke)$/

/** Adds the checks to a command and its subcommands. */
export function addOptionChecks(command: Command): Command {
  for (const option of command.options) {
    const parse = parsers[/<(\w+)>$/.exec(option.flags)?.[1] ?? '']
    if (parse !== undefined && option.parseArg === undefined) option.argParser(asArgumentParser(parse))
    if (singleUse.test(option.long ?? '') && !option.description.endsWith('(repeatable)'))
      rejectRepetition(command, option)
    if (option.isBoolean() && option.envVar !== undefined) parseFlagVariable(command, option, option.envVar)
  }
  for (const argument of command.registeredArguments)
    if (argument.name() === 'place') argument.argParser(asArgumentParser(parseDestination))
  command.commands.forEach(addOptionChecks)
  return command
}

function rejectRepetition(command: Command, option: Option): void {
  const parse = option.parseArg?.bind(option)
  option.argParser((text: string, previous: unknown) => {
    const value = parse === undefined ? text : parse(text, previous)
    if (command.getOptionValueSource(option.attributeName()) !== 'cli' || value === previous) return value
    throw new InvalidArgumentError('The option can be specified only once.')
  })
}

/** commander sets a flag if its environment variable exists, even with the value `false`. */
function parseFlagVariable(command: Command, option: Option, variable: string): void {
  command.hook('preAction', () => {
    const isOff = /^(?:false|no|off|0|)$/i.test(process.env[variable] ?? '')
    if (isOff && command.getOptionValueSource(option.attributeName()) === 'env')
      command.setOptionValueWithSource(option.attributeName(), false, 'env')
  })
}
