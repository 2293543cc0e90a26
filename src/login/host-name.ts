/**
 * Finds a client's host name for the rules of pg_hba.conf (hba.c, check_hostname). The name of a reverse lookup counts
 * only if a forward lookup of that name returns the client's address.
 *
 * @module
 */
import { lookup, lookupService } from 'node:dns/promises'
import { LRUCache } from 'lru-cache'
import { plainAddress } from '../wire/hba/address.ts'

/** A burst of logins, or the requests of one console page, share one lookup. */
const sharedMs = 5_000
const addressesMax = 1_000

const lookups = new LRUCache<string, Promise<string | undefined>>({ max: addressesMax, ttl: sharedMs })

/** Returns undefined if the address has no confirmed name, or if a lookup fails. */
export function hostNameOf(address: string): Promise<string | undefined> {
  let name = lookups.get(address)
  if (name === undefined) lookups.set(address, (name = resolve(plainAddress(address)).catch(() => undefined)))
  return name
}

async function resolve(address: string): Promise<string | undefined> {
  const { hostname } = await lookupService(address, 0)
  const addresses = await lookup(hostname, { all: true })
  return addresses.some((one) => one.address === address) ? hostname : undefined
}
