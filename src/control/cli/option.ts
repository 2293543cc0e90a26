/**
 * Helpers shared by the commands: options, help text and progress output.
 *
 * @module
 */
import { InvalidArgumentError, Option } from 'commander'
import { AllwriteError } from '../../core/errors.ts'
import { defaults, parseThreads } from '../config/options.ts'

/** `--data`, which all commands have. */
export const dataOption = (): Option =>
  new Option('--data <dir>', 'data directory of the cluster').env('ALLWRITE_DATA').default(defaults.dir)

export const addressOption = (): Option =>
  new Option('--address <host>', 'host name or IP address at which other machines can reach this machine').env(
    'ALLWRITE_ADDRESS',
  )

/** Returns an option whose value `parse` validates. An invalid value is a usage error. */
export function checkedOption(
  flags: string,
  description: string,
  env: string | undefined,
  parse: (text: string) => string | number | boolean,
): Option {
  const option = new Option(flags, description)
  if (env !== undefined) option.env(env)
  return option.argParser(asArgumentParser(parse))
}

/** Turns the errors of `parse` into usage errors. */
export const asArgumentParser =
  <T>(parse: (text: string) => T) =>
  (text: string): T => {
    try {
      return parse(text)
    } catch (thrown) {
      if (thrown instanceof AllwriteError) throw new InvalidArgumentError(thrown.detail ?? thrown.message)
      throw thrown
    }
  }

export const threadsOption = (): Option =>
  checkedOption(
    '--threads <n>',
    'threads that serve clients in each agent and proxy (default: a third of the cores, at most 8)',
    'ALLWRITE_THREADS',
    parseThreads,
  )

/** Returns the values of a repeatable option. In an environment variable, they are separated by whitespace. */
export const wordsOf = (value: unknown): readonly string[] =>
  Array.isArray(value) ? value.map(String) : typeof value === 'string' ? value.split(/\s+/) : []

/** Formats the examples at the end of a help text. */
export const examples = (...lines: readonly string[]): string =>
  `\nExamples:\n${lines.map((line) => `  ${line}`).join('\n')}\n`

export const nodeArgument = 'node name, such as n1'
