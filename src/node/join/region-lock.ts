/**
 * Lets only one node of a region copy from another region at a time. The region's other joiners then copy from that node,
 * so the data crosses the WAN once.
 *
 * The lock is an advisory lock on one server outside the region, and ends with its connection. It is only an optimization:
 * if two joiners reach different servers, both copy.
 *
 * @module
 */
import { connectDonor, type Donor, type DonorOptions, type Peer } from './donor.ts'

export interface RegionLock extends AsyncDisposable {
  /** Returns false if another node of this region holds the lock. The caller keeps it until its node can be a donor. */
  tryAcquire(outside: readonly Peer[]): Promise<boolean>
}

export const createRegionLock = (region: () => string, options: DonorOptions): RegionLock => {
  let holder: Donor | undefined
  return {
    async tryAcquire(outside) {
      if (holder !== undefined) return true
      for (const peer of outside.toSorted((one, other) => one.node - other.node)) {
        const donor = await connectDonor(peer, options)
        const isAcquired = await donor?.tryLock(region()).catch(() => undefined)
        if (isAcquired === true) holder = donor
        else await donor?.[Symbol.asyncDispose]()
        if (isAcquired !== undefined) return isAcquired
      }
      return true
    },
    [Symbol.asyncDispose]: async () => holder?.[Symbol.asyncDispose](),
  }
}
