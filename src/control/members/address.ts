/**
 * The addresses of machines: their syntax, and the choice of this machine's own.
 *
 * @module
 */
import { createSocket } from 'node:dgram'
import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import { isIP } from 'node:net'
import { networkInterfaces, type NetworkInterfaceInfo } from 'node:os'
import { AllwriteError } from '../../core/errors.ts'
import type { Address } from '../../link/guest.ts'
import { listenHost, portMax } from '../config/options.ts'
import type { MachineEntry } from '../model/registry.ts'

/** The address at which other machines reach this one. */
export type OwnAddress = Pick<MachineEntry, 'host' | 'isDetected'>

/** The resolver reads a name that ends in a number, such as `15441` or `10.0.1`, as an abbreviated IPv4 address. */
const isHost = (text: string): boolean => isIP(text) > 0 || (/^\w[\w.-]*$/.test(text) && !/(?:^|\.)\d+\.?$/.test(text))

/**
 * Validates a host name or IP address without a port.
 * @throws AllwriteError configuration
 */
export const parseHost = (text: string): string => {
  if (isHost(text)) return text
  throw new AllwriteError('configuration', `invalid machine address: "${text}"`, {
    detail: 'Expected a host name or an IP address, without a port.',
  })
}

/**
 * Parses `HOST:PORT`, or `HOST` alone if there is a default port. An IPv6 address is in brackets.
 * @throws AllwriteError configuration
 */
export const parseAddress = (text: string, defaultPort?: number): Address => {
  const [, name = '', port = defaultPort] = /^(\[[\da-f:.]+\]|[\w.-]+)(?::(\d+))?$/i.exec(text) ?? []
  const [host, number] = [name.replaceAll(/[[\]]/g, ''), Number(port)]
  if (isHost(host) && number >= 1 && number <= portMax) return { host, port: number }
  throw new AllwriteError('configuration', `invalid address: "${text}"`, {
    detail: `Expected ${defaultPort === undefined ? '' : 'HOST or '}HOST:PORT.`,
  })
}

/** Returns a text that is equal for equal addresses. */
export const addressKey = ({ host, port }: Address): string => `${host.toLowerCase()}:${port}`

/** Returns the addresses of this machine's network interfaces, IPv4 first. */
const interfaces = (): readonly NetworkInterfaceInfo[] =>
  Object.values(networkInterfaces())
    .flatMap((addresses) => addresses ?? [])
    .toSorted((one, other) => one.family.localeCompare(other.family))

const isOfInterface = (host: string): boolean => interfaces().some(({ address }) => address === host)

/** Returns the address to bind for `--listen`. 0.0.0.0 means all addresses, so it includes IPv6 on a machine that has nothing else. */
export const resolveListen = (listen: string, own = interfaces()): string => {
  const routed = own.filter(({ address, internal }) => !internal && !/^(?:169\.254\.|fe80:)/i.test(address))
  return listen === '0.0.0.0' && routed.length > 0 && routed.every(({ family }) => family === 'IPv6') ? '::' : listen
}

/** Returns true if `host` resolves to an address of this machine. Debian gives a machine's own name a loopback address. */
export const resolvesToThisMachine = async (host: string): Promise<boolean> =>
  (await lookup(host, { all: true }).catch(() => [])).some(
    ({ address }) => isOfInterface(address) || address.startsWith('127.'),
  )

/**
 * Returns the address on which to accept other machines. That is the advertised address if it is local: a host name or a
 * router's address may lead to any interface.
 * @param listen the listen address for clients, which takes precedence unless it is the default
 */
export const listenAddressFor = (listen: string, host: string): string => {
  if (listen !== listenHost) return listen
  return isOfInterface(host) ? host : resolveListen('0.0.0.0')
}

/** Returns the address of a cluster's first machine. */
export const firstAddress = (requested: string | undefined): OwnAddress =>
  requested === undefined
    ? { host: interfaces().find(({ internal }) => !internal)?.address ?? listenHost, isDetected: true }
    : { host: requested }

/** Returns a registered machine's address for this start. A detected address is detected again if no interface has it any more. */
export const currentAddress = async (
  registered: OwnAddress,
  requested: string | undefined,
  others: readonly Address[],
): Promise<OwnAddress> => {
  if (requested !== undefined) return { host: requested }
  if (registered.isDetected !== true || isOfInterface(registered.host)) return registered
  if (others.length === 0) return firstAddress(undefined)
  const [host = registered.host] = (await Promise.all(others.map(sourceAddressFor))).flat()
  return { host, isDetected: true }
}

/** Returns the local address of the route to a machine, if there is a route. Connecting a UDP socket sends nothing. */
const sourceAddressFor = async ({ host, port }: Address): Promise<readonly string[]> => {
  const found = await lookup(host).catch(() => undefined)
  if (found === undefined) return []
  const socket = createSocket(found.family === 6 ? 'udp6' : 'udp4')
  try {
    socket.connect(port, found.address)
    await once(socket, 'connect')
    return [socket.address().address]
  } catch {
    return []
  } finally {
    socket.close()
  }
}
