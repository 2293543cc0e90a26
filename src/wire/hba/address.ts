/**
 * Parses the address field of a pg_hba.conf rule.
 *
 * @module
 */
import { BlockList, isIP } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import type { Token } from './tokens.ts'

/** One of this machine's addresses, as reported by os.networkInterfaces(). */
export interface LocalAddress {
  readonly address: string
  /** The address with its prefix length, or null if that is unknown. */
  readonly cidr: string | null
}

/** Returns whether a client's address, normalized by {@link plainAddress}, matches. */
export type AddressTest = (address: string, local: () => readonly LocalAddress[]) => boolean

const bad = (message: string, hint?: string): AllwriteError => new AllwriteError('configuration', message, { hint })

/** Converts an IPv4-mapped IPv6 address to plain IPv4, and returns any other address unchanged. */
export const plainAddress = (address: string): string => /^::ffff:(\d+\.\d+\.\d+\.\d+)$/i.exec(address)?.[1] ?? address

/**
 * Parses an address field into a test for client addresses, and the host name that the client must have.
 * @param mask the next field, used if the rule gives address and netmask as two fields
 * @throws AllwriteError configuration
 */
export const parseAddress = (
  { text, quoted }: Token,
  mask: string | undefined,
): { readonly test: AddressTest; readonly hostName?: string; readonly usedMask: boolean } => {
  if (!quoted && text === 'all') return { test: () => true, usedMask: false }
  if (!quoted && text === 'samehost')
    return {
      test: (address, local) => local().some((own) => plainAddress(own.address) === address),
      usedMask: false,
    }
  if (!quoted && text === 'samenet')
    return {
      test: (address, local) => local().some(({ cidr }) => cidr !== null && range(cidr)?.(address) === true),
      usedMask: false,
    }
  if (text.includes('/')) {
    const test = range(text)
    if (test === undefined) throw bad(`invalid CIDR mask in address "${text}"`)
    return { test, usedMask: false }
  }
  const family = isIP(text)
  if (family === 0) {
    // PostgreSQL would accept a mistyped address as a name that never matches.
    if (!/^\.?[\w-]+(?:\.[\w-]+)*$/.test(text) || /^[\d.]+$/.test(text))
      throw bad(`invalid IP address or host name "${text}"`)
    return { test: () => true, hostName: text.toLowerCase(), usedMask: false }
  }
  if (mask === undefined) throw bad('end-of-line before netmask specification')
  if (isIP(mask) !== family)
    throw bad(isIP(mask) === 0 ? `invalid IP mask "${mask}"` : 'IP address and mask do not match')
  const bits = maskBits(mask, family)
  const test = bits === undefined ? undefined : range(`${text}/${bits}`)
  if (test === undefined) throw bad(`IP mask "${mask}" has gaps`, 'Write the range as address/bits.')
  return { test, usedMask: true }
}

/**
 * Returns a test for a CIDR range, or undefined if it is invalid. As in PostgreSQL, a range matches only addresses of
 * its own family.
 */
const range = (cidr: string): ((address: string) => boolean) | undefined => {
  const [address = '', bits = ''] = cidr.split('/')
  const family = isIP(address)
  if (family === 0 || !/^\d{1,3}$/.test(bits) || Number(bits) > (family === 4 ? 32 : 128)) return undefined
  const list = new BlockList()
  list.addSubnet(address, Number(bits), family === 4 ? 'ipv4' : 'ipv6')
  return (client) => isIP(client) === family && list.check(client, family === 4 ? 'ipv4' : 'ipv6')
}

/** Returns a netmask's prefix length, or undefined if its one bits are not a contiguous prefix. */
const maskBits = (mask: string, family: number): number | undefined => {
  const all = family === 4 ? 32 : 128
  const list = new BlockList()
  const type = family === 4 ? 'ipv4' : 'ipv6'
  list.addAddress(mask, type)
  for (let bits = 0; bits <= all; bits++) if (list.check(maskOf(bits, family), type)) return bits
  return undefined
}

const maskOf = (bits: number, family: number): string => {
  const width = family === 4 ? 8 : 16
  const parts = Array.from({ length: family === 4 ? 4 : 8 }, (_, index) => {
    const ones = Math.min(Math.max(bits - index * width, 0), width)
    return 2 ** width - 2 ** (width - ones)
  })
  return family === 4 ? parts.join('.') : parts.map((part) => part.toString(16)).join(':')
}
