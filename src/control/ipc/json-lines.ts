/**
 * The framing of the control plane's sockets: each message is one line of JSON.
 *
 * @module
 */
import type { Duplex } from 'node:stream'
import { AllwriteError } from '../../core/errors.ts'

export const jsonLine = (message: object): string => `${JSON.stringify(message)}\n`

export interface JsonLineOptions {
  /** The maximum length of a line, in characters. The longest message is a page of each log of a machine. */
  readonly lengthMax?: number
  /** Called if a line is too long or is not JSON, or if `onMessage` throws. By default, it destroys the stream. */
  readonly onError?: (error: AllwriteError) => void
}

/** Passes each message to `onMessage`. After an error, it discards the remaining input. The caller handles the stream's errors. */
export function readJsonLines(
  stream: Duplex,
  onMessage: (message: unknown) => void,
  { lengthMax = 64 * 1024 * 1024, onError = (error) => void stream.destroy(error) }: JsonLineOptions = {},
): void {
  let rest = ''
  const onData = (chunk: string): void => {
    const lines = chunk.split('\n')
    lines[0] = rest + lines[0]
    try {
      if (lines.some((line) => line.length > lengthMax)) throw new AllwriteError('protocol', 'the message is too long')
      rest = lines.pop() ?? ''
      for (const line of lines) onMessage(JSON.parse(line))
    } catch (thrown) {
      stream.off('data', onData)
      onError(AllwriteError.from(thrown, 'protocol'))
    }
  }
  stream.setEncoding('utf8').on('data', onData).resume()
}
