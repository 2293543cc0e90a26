/** A counting semaphore whose waiters are served in order and can be cancelled. */

export interface Slots {
  /** Resolves with the function that releases the slot, which must be called once. Rejects if the signal aborts first. */
  acquire(signal: AbortSignal): Promise<() => void>
}

export function createSlots(count: number): Slots {
  let free = count
  const waiters = new Set<() => void>()
  const release = (): void => {
    const [next] = waiters
    if (next === undefined) free++
    else next()
  }
  return {
    async acquire(signal) {
      signal.throwIfAborted()
      if (free > 0) {
        free--
        return release
      }
      return new Promise((resolve, reject) => {
        const grant = (): void => {
          waiters.delete(grant)
          signal.removeEventListener('abort', cancel)
          resolve(release)
        }
        const cancel = (): void => {
          waiters.delete(grant)
          reject(signal.reason)
        }
        waiters.add(grant)
        signal.addEventListener('abort', cancel, { once: true })
      })
    },
  }
}
