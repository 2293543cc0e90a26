/**
 * Parses the options of `npm run wire`. Pure.
 *
 * @module
 */
import { parseArgs } from 'node:util'
import { integerOf, namesOf } from '../differential/options.ts'
import { featureNames } from './generate.ts'
import { profileNamed, profiles, type Profile } from './profiles.ts'

export const usage = `usage: npm run wire -- [options]
       npm run wire -- --replay FILE... [options]

  --seconds N       search for this time, divided among the profiles (default: 300)
  --scripts N       stop each profile after this many seeds
  --seed N          seed of the first script; the others follow consecutively (default: random)
  --threads N       number of threads in each agent and proxy
  --profiles NAMES  run only these profiles (comma-separated); with --replay, use them instead of the saved one
  --with NAMES      give every script these features
  --omit NAMES      leave out these features
  --shrink N        seconds for shrinking one finding (default: 30)
  --hang N          seconds after which a missing response is a hang (default: 60)
  --out DIR         save findings here (default: wire-findings)
  --replay          run the saved findings again
  --list            print the names of all profiles and features
  --help            print this text
`

export interface WireOptions {
  readonly seconds: number
  readonly scriptsMax: number
  readonly seed: number | undefined
  readonly threads: number | undefined
  /** Empty if a replay should use the saved profile. */
  readonly profiles: readonly Profile[]
  readonly shrinkMsMax: number
  readonly hangMs: number
  readonly out: string
  /** The files to replay. */
  readonly files: readonly string[]
  /** The text to print instead of running. */
  readonly print: string | undefined
}

/** @throws RangeError or TypeError with a message that describes the invalid argument */
export const parseOptions = (args: readonly string[]): WireOptions => {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean', default: false }] as const
  const numbers = { seconds: text, scripts: text, seed: text, threads: text, shrink: text, hang: text }
  const { values, positionals: files } = parseArgs({
    args: [...args],
    allowPositionals: true,
    options: { ...numbers, profiles: text, with: text, omit: text, out: text, replay: flag, list: flag, help: flag },
  })
  if (values.replay && files.length === 0) throw new RangeError('--replay needs a file')
  if (!values.replay && files.length > 0) throw new RangeError(`unexpected argument "${files[0]}"`)
  const chosen = values.profiles?.split(',').map(profileNamed) ?? (values.replay ? [] : profiles)
  const list = `profiles: ${profiles.map(({ name }) => name).join(' ')}\nfeatures: ${featureNames.join(' ')}\n`
  return {
    seconds: integerOf('seconds', values.seconds, 1) ?? (values.scripts === undefined ? 300 : Infinity),
    scriptsMax: integerOf('scripts', values.scripts, 1) ?? Infinity,
    seed: integerOf('seed', values.seed, 0),
    threads: integerOf('threads', values.threads, 1),
    profiles: chosen.map((profile) => ({
      ...profile,
      always: [...(profile.always ?? []), ...namesOf('with', values.with, featureNames)],
      omit: [...profile.omit, ...namesOf('omit', values.omit, featureNames)],
    })),
    shrinkMsMax: (integerOf('shrink', values.shrink, 0) ?? 30) * 1_000,
    hangMs: (integerOf('hang', values.hang, 1) ?? 60) * 1_000,
    out: values.out ?? 'wire-findings',
    files,
    print: values.help ? usage : values.list ? list : undefined,
  }
}
