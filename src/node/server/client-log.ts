/**
 * Names the senders of statements in the server's log. The server sees only a Unix socket, so it prints `[local]` for `%h` and `%r`.
 * If log_line_prefix has one of those, the agent adds a line whenever a backend begins to serve another client.
 *
 * @module
 */
import { appendFileSync } from 'node:fs'
import type { Setting } from '../../postgres/index.ts'
import type { ClientAddress } from '../../wire/pgwire/client-address.ts'

/** `allwrite.known_settings()` has the same pattern. */
export const logsClientAddresses = (settings: readonly Setting[]): boolean =>
  /%-?\d*[hr]/.test(settings.findLast(({ name }) => name === 'log_line_prefix')?.value ?? '')

/** Returns the function that logs one backend's client. It writes synchronously, so that the line precedes the client's statements. */
export function createClientLog(path: string, pid: number, isWanted: () => boolean): (address: ClientAddress) => void {
  let logged: ClientAddress | undefined
  return (address) => {
    if (address === logged || !isWanted()) return
    logged = address
    const time = new Date().toISOString().replace('T', ' ').replace('Z', ' UTC')
    try {
      appendFileSync(path, `${time} [${pid}] LOG:  client: host=${address.host} port=${address.port}\n`, {
        mode: 0o600,
      })
    } catch {
      // The server, too, drops its lines if the disk is full.
    }
  }
}
