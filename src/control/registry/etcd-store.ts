/**
 * The registry as one key in the journal's etcd, updated by compare-and-swap so that each number is assigned only once.
 *
 * @module
 */
import { parseEtcdAddress } from '../../journal/etcd/address.ts'
import { prefix, sealOperations, transact } from '../../journal/etcd/log.ts'
import { Members } from '../../journal/etcd/members.ts'
import { get, put, unchanged } from '../../journal/etcd/messages.ts'
import { parseRegistry } from '../data-dir/registry-file.ts'
import type { Registry } from '../model/registry.ts'

export interface RegistryStore extends Disposable {
  /** The newest version read or written so far. */
  readonly now: Registry
  /** Sends further requests to the etcd members at `address`. */
  useAddress(address: string): void
  /** Brings {@link now} up to date with a linearizable read. */
  refresh(signal: AbortSignal): Promise<void>
  /** Applies `edit` to the latest version and stores the result durably. `edit` may be called several times. */
  change(edit: (registry: Registry) => Registry, signal: AbortSignal): Promise<Registry>
}

const key = `${prefix}machines`

/** @param address the address of the journal's etcd */
export const openRegistry = (first: Registry, address: string): RegistryStore => {
  const members = new Members(parseEtcdAddress(address))
  let now = first
  let newestRevision = 0
  const keep = (next: Registry, revision: number): void => {
    // Responses to concurrent requests can arrive out of order.
    if (revision < newestRevision) return
    if (JSON.stringify(next) !== JSON.stringify(now)) now = next
    newestRevision = revision
  }
  const read = async (signal: AbortSignal): Promise<{ registry: Registry | undefined; modified: number }> => {
    const { found } = await transact(members, { when: [], then: [get(key)] }, signal)
    const entry = found[0]?.[0]
    if (entry === undefined) return { registry: undefined, modified: 0 }
    return {
      registry: parseRegistry(JSON.parse(entry.value.toString()), 'the registry in etcd'),
      modified: entry.modified,
    }
  }
  return {
    useAddress: (next) => members.replace(parseEtcdAddress(next)),
    get now() {
      return now
    },
    async refresh(signal) {
      const { registry, modified } = await read(signal)
      if (registry !== undefined) keep(registry, modified)
    },
    async change(edit, signal) {
      for (;;) {
        const { registry, modified } = await read(signal)
        // etcd contains no registry until the second machine joins.
        const next = edit(registry ?? now)
        const seal = sealOperations(next.handover === undefined ? [] : (next.holders ?? []))
        const change = { when: [unchanged(key, modified)], then: [put(key, JSON.stringify(next)), ...seal] }
        const { held, revision } = await transact(members, change, signal)
        // The comparison also fails if an earlier attempt succeeded but its response was lost. `edit` then sees its own
        // result on the next read.
        if (!held) continue
        keep(next, revision)
        return next
      }
    },
    [Symbol.dispose]: () => members.close(),
  }
}
