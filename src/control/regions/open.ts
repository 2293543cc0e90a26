/**
 * Assembles the region support of one supervisor.
 *
 * @module
 */
import type { ProgressCallback } from '../control-socket/server.ts'
import type { NodeReport } from '../model/node-report.ts'
import { changeRegions } from './commands.ts'
import { RegionController, type ControllerOptions } from './controller.ts'
import { currentEpoch, regionOf } from '../model/epochs.ts'
import type { Regions } from '../model/regions.ts'
import { RegionMonitor, type TimedReport } from './region-status.ts'
import type { RegionChange } from '../model/region-requests.ts'

export interface OpenRegions extends Regions {
  readonly controller: RegionController
  /** Describes a switchover, a failover or a divergence because of which commits are waiting. */
  readonly trouble: string | undefined
  /** Samples the regions' positions, from which the lags are derived. */
  observe(): void
  change(change: RegionChange, onProgress: ProgressCallback): Promise<void>
}

export const openRegions = (
  options: ControllerOptions & { readonly remoteNodes: () => readonly NodeReport[] },
): OpenRegions => {
  const { cluster, registry, others } = options
  const controller = new RegionController(options)
  const monitor = new RegionMonitor()
  const own = regionOf(cluster.file)
  const reports = (): readonly TimedReport[] => {
    const report = controller.report()
    if (report === undefined) return []
    const received = others().flatMap(({ entry, region }) => (region ? [{ machine: entry.machine, ...region }] : []))
    return [{ machine: cluster.file.machine ?? 1, report, ageMs: 0 }, ...received]
  }
  const nodes = (): readonly NodeReport[] => [...options.processes.nodes(), ...options.remoteNodes()]
  return {
    controller,
    own,
    get primary() {
      const { state } = controller
      return state === undefined ? own : currentEpoch(state.registry).region
    },
    get move() {
      if (controller.state === undefined) return undefined
      const {
        registry,
        local: { promise },
      } = controller.state
      const to = promise
        ? regionOf(registry.machines.find(({ machine }) => machine === promise.machine))
        : registry.handover?.region
      return to === undefined
        ? undefined
        : { from: currentEpoch(registry).region, to, isFailover: promise !== undefined }
    },
    get rpoMs() {
      return controller.state?.registry.rpoMs
    },
    get isRpoSuspended() {
      return controller.state?.registry.isRpoSuspended === true
    },
    get isRpoBlocked() {
      return controller.journalStatus?.isRpoBlocked === true
    },
    get mustDisableSubscriptions() {
      return controller.state?.registry.mustDisableSubscriptions === true
    },
    get trouble() {
      const { registry: { handover } = {}, local: { promise } = {} } = controller.state ?? {}
      if (promise !== undefined) return `commits are waiting for the failover that m${promise.machine} has started`
      if (handover !== undefined)
        return `commits are waiting for the switchover to m${handover.machine} in region "${handover.region}"`
      const diverged = reports().find(({ report }) => report.journal?.divergence !== undefined)
      return (
        diverged &&
        `m${diverged.machine} has stopped following: ${diverged.report.journal?.divergence}. One of them may have been restored from a snapshot; see docs/recovery.md`
      )
    },
    regionOfNode(node) {
      const { machines = [], members = [] } = controller.state?.registry ?? {}
      const machine = members.find((member) => member.node === node)?.machine
      return regionOf(machines.find((entry) => entry.machine === machine) ?? cluster.file)
    },
    observe: () => monitor.observe(reports(), performance.now()),
    status() {
      const [first, ...rest] = reports()
      if (first !== undefined) return monitor.status([first, ...rest], performance.now())
      return [
        {
          name: own,
          role: 'primary',
          epoch: 1,
          position: 0,
          lagMs: 0,
          contactAgeMs: 0,
          receivedBytes: 0,
          rpoBlocked: false,
        },
      ]
    },
    change: (change, onProgress) =>
      changeRegions({ cluster, registry, controller, monitor, reports, others, nodes }, change, onProgress),
  }
}
