/**
 * Derives the state of all regions from the machines' reports. All times are from this machine's clock.
 *
 * @module
 */
import { currentEpoch, historyOf, regionNames, regionOf } from '../model/epochs.ts'
import type { RegionStatus } from '../model/regions.ts'
import type { RegionReport } from '../model/region-protocol.ts'

export interface TimedReport {
  readonly machine: number
  readonly report: RegionReport
  readonly ageMs: number
}

/** When there are more samples than this, every second one is dropped, and old lags count as slightly longer. */
const samplesMax = 1_024
/** A report of this age is current, because the next one is not due yet. In ms. */
const currentMs = 500

export class RegionMonitor {
  /** The times at which the journal was first seen to end at each position, in ascending order. */
  #samples: { readonly position: number; readonly ms: number }[] = []
  /** The last status of each machine's journal. A report lacks it while the journal changes its role. */
  readonly #journals = new Map<number, NonNullable<RegionReport['journal']>>()
  #history = ''

  /** @param reports this machine's report first */
  observe(reports: readonly TimedReport[], nowMs: number): void {
    const history = historyOf(reports[0]?.report.local.epochs ?? [])
    if (history !== this.#history) {
      this.#samples = []
      this.#journals.clear()
    }
    this.#history = history
    for (const { machine, report } of reports)
      if (report.journal && historyOf(report.local.epochs) === history) this.#journals.set(machine, report.journal)
    const position = Math.max(0, ...[...this.#journals.values()].map((journal) => journal.position))
    if (position > (this.#samples.at(-1)?.position ?? -1)) this.#samples.push({ position, ms: nowMs })
    if (this.#samples.length <= samplesMax) return
    this.#samples = this.#samples.flatMap(({ ms }, at, all) =>
      at % 2 === 0 ? { position: (all[at + 1] ?? all[at]!).position, ms } : [],
    )
  }

  /** Returns for how long the journal had been beyond `position` at the time `ms`. */
  lagOf(position: number, ms: number): number {
    return Math.max(0, Math.round(ms - (this.#samples.find((sample) => sample.position > position)?.ms ?? ms)))
  }

  /** @param reports this machine's report first */
  status(reports: readonly [TimedReport, ...TimedReport[]], nowMs: number): readonly RegionStatus[] {
    this.observe(reports, nowMs)
    const { registry } = reports[0].report
    const primary = currentEpoch(registry).region
    return regionNames(registry).map((name) => {
      const machines = registry.machines.flatMap((entry) => (regionOf(entry) === name ? entry.machine : []))
      const received = reports.filter(({ machine }) => machines.includes(machine))
      const journals = machines.flatMap((machine) => this.#journals.get(machine) ?? [])
      const position = Math.max(0, ...journals.map((journal) => journal.position))
      const ageMs = Math.round(Math.min(...received.map((one) => one.ageMs)))
      const lagMs = journals.length === 0 ? null : this.lagOf(position, nowMs - Math.min(ageMs, currentMs))
      return {
        name,
        role: name === primary ? 'primary' : 'secondary',
        epoch: Math.max(0, ...received.map(({ report }) => report.local.epochs.at(-1)?.number ?? 0)),
        position,
        lagMs: name === primary ? 0 : lagMs,
        contactAgeMs: received.length === 0 ? null : ageMs,
        receivedBytes: journals.reduce((sum, { receivedBytes }) => sum + receivedBytes, 0),
        rpoBlocked: name === primary && journals.some(({ isRpoBlocked }) => isRpoBlocked),
      }
    })
  }
}
