/**
 * The command line that both differential testers share.
 *
 * @module
 */
import { fieldsOf } from '../errors.ts'

export const log = (text: string): void =>
  void process.stderr.write(`${new Date().toISOString().slice(11, 19)} ${text}\n`)

/**
 * Runs a tester. Sets the exit code to 0 if `run` returns true, to 1 if it returns false, and to 2 after an error.
 * @param run gets a controller that SIGINT and SIGTERM abort
 */
export const runCommand = async <Options extends { readonly print: string | undefined }>(
  name: string,
  usage: string,
  parse: (args: readonly string[]) => Options,
  run: (options: Options, stop: AbortController) => Promise<boolean>,
): Promise<void> => {
  const stop = new AbortController()
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => stop.abort())
  let options: Options | undefined
  try {
    options = parse(process.argv.slice(2))
    if (options.print === undefined) process.exitCode = (await run(options, stop)) ? 0 : 1
    else process.stdout.write(options.print)
  } catch (thrown) {
    const { message } = fieldsOf(thrown)
    const stack = thrown instanceof Error ? thrown.stack : undefined
    process.stderr.write(options === undefined ? `${name}: ${message}\n\n${usage}` : `${name}: ${stack ?? message}\n`)
    process.exitCode = 2
  }
}
