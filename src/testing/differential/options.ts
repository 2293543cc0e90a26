/**
 * Parses the options of `npm run differential`. Pure.
 *
 * @module
 */
import { parseArgs } from 'node:util'
import { generatorNames } from './generate.ts'

export const usage = `usage: npm run differential -- [options]

  --minutes N       stop after this time (default: 5)
  --histories N     stop after this many histories
  --seed N          seed of the first history; the others follow consecutively (default: random)
  --nodes N         number of nodes (default: 2)
  --only NAMES      choose these shapes, writes and routes instead of others of their kind (comma-separated)
  --omit NAMES      leave out these shapes, writes and routes
  --shrink N        maximum number of runs for shrinking one failure (default: 60)
  --list            print the names of all generators
  --help            print this text
`

export interface DifferentialOptions {
  readonly minutes: number
  readonly histories: number
  readonly seed: number | undefined
  readonly nodes: number
  readonly only: readonly string[]
  readonly omit: readonly string[]
  readonly shrinkAttemptsMax: number
  /** The text to print instead of running. */
  readonly print: string | undefined
}

export const integerOf = (option: string, text: string | undefined, least: number): number | undefined => {
  if (text === undefined) return undefined
  if (!/^\d{1,15}$/.test(text) || Number(text) < least)
    throw new RangeError(`--${option}: "${text}" is not an integer of at least ${least}`)
  return Number(text)
}

export const namesOf = (option: string, text: string | undefined, known = generatorNames): readonly string[] => {
  const names = text?.split(',') ?? []
  const unknown = names.find((name) => !known.includes(name))
  if (unknown !== undefined)
    throw new RangeError(`--${option}: there is no generator "${unknown}"; --list prints the names`)
  return names
}

/** @throws RangeError or TypeError with a message that describes the invalid argument */
export const parseOptions = (args: readonly string[]): DifferentialOptions => {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean' }] as const
  const { values } = parseArgs({
    args: [...args],
    options: {
      minutes: text,
      histories: text,
      seed: text,
      nodes: text,
      only: text,
      omit: text,
      shrink: text,
      list: flag,
      help: flag,
    },
  })
  const only = namesOf('only', values.only)
  const list = values.list ? `${generatorNames.join('\n')}\n` : undefined
  return {
    minutes: integerOf('minutes', values.minutes, 1) ?? (values.histories === undefined ? 5 : Infinity),
    histories: integerOf('histories', values.histories, 1) ?? Infinity,
    seed: integerOf('seed', values.seed, 0),
    nodes: integerOf('nodes', values.nodes, 2) ?? 2,
    only,
    omit: namesOf('omit', values.omit),
    shrinkAttemptsMax: integerOf('shrink', values.shrink, 0) ?? 60,
    print: values.help ? usage : list,
  }
}
