/**
 * The terminal of a long-running command: its progress lines, and Ctrl-C if the command must clean up before it exits.
 *
 * @module
 */

/**
 * Returns a signal that aborts on the first SIGINT, SIGTERM or SIGHUP. Repeating it terminates the process as usual.
 */
export const createInterruptSignal = (): AbortSignal => {
  const cancel = new AbortController()
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.once(name, () => cancel.abort())
  return cancel.signal
}

/** Prints one progress line of a long-running command to stderr. */
export const printProgress = (text: string): void => void process.stderr.write(`· ${text}\n`)
