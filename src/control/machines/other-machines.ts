/**
 * Follows the supervisors of the other machines that the registry lists.
 *
 * @module
 */
import { clusterVersions } from '../../core/cluster-version.ts'
import { urlsOf } from '../data-dir/cluster-dir.ts'
import type { NodeReport } from '../model/node-report.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { regionOf } from '../model/regions.ts'
import type { OpenRegions } from '../regions/open.ts'
import type { ClusterVersion } from '../upgrade/cluster-version.ts'
import { Reachability } from './reachability.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import { followMachine, type RemoteMachine } from '../members/remote-machine.ts'
import { holdersOf } from '../model/registry.ts'
import type { MachinesOptions } from './options.ts'

export class OtherMachines {
  readonly #options: MachinesOptions
  readonly #registry: RegistryCache
  readonly #followed = new Map<number, RemoteMachine>()
  /** Those of this machine's region. */
  #near: readonly RemoteMachine[] = []
  readonly reachability = new Reachability(() => ({ own: this.#options.cluster.file.machine ?? 0, peers: this.#near }))

  constructor(options: MachinesOptions, registry: RegistryCache) {
    this.#options = options
    this.#registry = registry
  }

  get size(): number {
    return this.#followed.size
  }

  get all(): RemoteMachine[] {
    return [...this.#followed.values()]
  }

  get(machine: number): RemoteMachine | undefined {
    return this.#followed.get(machine)
  }

  /** This machine counts as live too. */
  isLive(machine: number): boolean {
    return machine === this.#options.cluster.file.machine || this.get(machine)?.isLive === true
  }

  /** Returns undefined if this machine is the only one. */
  machineOf(node: number): number | undefined {
    return this.size === 0 ? undefined : this.#registry.now().members.find((member) => member.node === node)?.machine
  }

  /** Returns a live machine that holds the journal. */
  liveHolder(): RemoteMachine | undefined {
    return holdersOf(this.#registry.now())
      .flatMap(({ machine }) => this.get(machine) ?? [])
      .find(({ isLive, region }) => isLive && region?.report.journal !== undefined)
  }

  nodes(): readonly NodeReport[] {
    if (this.size === 0) return []
    return this.#registry
      .now()
      .members.flatMap(({ node, machine }) => this.get(machine)?.report(node) ?? [])
      .toSorted((one, other) => one.id - other.id)
  }

  /** Starts and stops following machines, to match the registry. */
  update(regions: OpenRegions, version: Pick<ClusterVersion, 'current'>): void {
    const { cluster, runtimeDir, onChange } = this.#options
    const { machines } = this.#registry.now()
    for (const [machine, other] of this.#followed) {
      if (machines.some((entry) => JSON.stringify(entry) === JSON.stringify(other.entry))) continue
      other[Symbol.dispose]()
      this.#followed.delete(machine)
    }
    for (const entry of machines) {
      if (entry.machine === cluster.file.machine || this.#followed.has(entry.machine)) continue
      const socketPath = socketsIn(runtimeDir).supervisorOf(entry.machine)
      const isFar =
        entry.zone === undefined || entry.zone !== this.#registry.self().zone || regionOf(entry) !== regions.own
      this.#followed.set(
        entry.machine,
        followMachine({
          entry,
          socketPath,
          urlOf: urlsOf(cluster).node,
          isFar,
          onChange,
          history: () => regions.controller.history,
          // A distant machine answers a handshake late. A node of an earlier release would not notice so short a pause.
          mayBeLost: () => regionOf(entry) === regions.own && version.current >= clusterVersions['0.6.0'],
          hasMajoritySince: (ms) =>
            2 * (1 + this.#near.filter(({ heardMs }) => heardMs > ms).length) > 1 + this.#near.length,
        }),
      )
    }
    this.#near = this.all.filter(({ entry }) => regionOf(entry) === regions.own)
  }

  [Symbol.dispose](): void {
    for (const other of this.#followed.values()) other[Symbol.dispose]()
  }
}
