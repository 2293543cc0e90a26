/**
 * Applies the `tcp_keepalives_*` settings to a client's socket. The server cannot, because it only has a Unix socket to its agent.
 *
 * @module
 */
import type { Socket } from 'node:net'

/** The defaults of Linux, in seconds and probes. They replace a value of 0. */
const systemDefaults = { idle: 7200, interval: 75, count: 9 }

/** @param settings the values with which the session has logged in */
export function applyKeepalives(client: Socket, settings: ReadonlyMap<string, string> | undefined): void {
  const given = (name: string): number => Number(settings?.get(`tcp_keepalives_${name}`) ?? 0)
  if (Object.keys(systemDefaults).every((name) => given(name) === 0)) return
  const valueOf = (name: keyof typeof systemDefaults): number => given(name) || systemDefaults[name]
  client.setKeepAlive(true, valueOf('idle') * 1000, valueOf('interval') * 1000, valueOf('count'))
}
