/**
 * The options `--log-to` and `--log-retain`.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { logBytesMax, type RotationLimits } from '../../postgres/index.ts'
import { parseSize } from '../config/options.ts'
import { readStoredOptions } from '../config/stored-options.ts'

/** A rotation renames every file that is kept. */
const retainBytesMax = 4_096 * logBytesMax

/** @throws AllwriteError configuration */
export function parseLogRetention(text: string): number {
  const bytes = parseSize(text)
  if (bytes >= 16_000_000 && bytes <= retainBytesMax) return bytes
  throw new AllwriteError('configuration', `invalid log retention: "${text}"`, { detail: 'Expected 16MB to 64GiB.' })
}

/** Each rotation reads the stored option, so a change also applies to the processes that a new supervisor has adopted. */
export const logLimitsOf = (dir: string): RotationLimits => ({
  retainBytes() {
    try {
      return Number(readStoredOptions(dir)['log-retain'] ?? logBytesMax)
    } catch {
      return retainBytesMax
    }
  },
})

/**
 * Returns the command that delivers its standard input to a destination. Node.js cannot open the datagram socket of the local syslog
 * daemon, and its own writes to a full pipe would block the supervisor.
 * @throws AllwriteError configuration
 */
export function commandOfDestination(text: string): readonly [string, ...string[]] {
  // Common daemons accept messages of this size. logger splits longer ones.
  const logger = ['logger', '--tag=allwrite', '--prio-prefix', '--size=8000', '--socket-errors=on'] as const
  if (text === 'stdout') return ['cat']
  if (text === 'syslog') return logger
  const [, protocol, bracketed, host = bracketed, port] =
    /^(udp|tcp):\/\/(?:\[([\da-f:]+)\]|([\w.-]+)):(\d{1,5})$/i.exec(text) ?? []
  if (protocol !== undefined && Number(port) >= 1 && Number(port) <= 65_535)
    return [...logger, `--${protocol.toLowerCase()}`, `--server=${host}`, `--port=${port}`]
  throw new AllwriteError('configuration', `invalid log destination: "${text}"`, {
    detail: 'Expected stdout, syslog, udp://HOST:PORT or tcp://HOST:PORT.',
  })
}

/** @throws AllwriteError configuration */
export function parseLogDestination(text: string): string {
  commandOfDestination(text)
  return text
}
