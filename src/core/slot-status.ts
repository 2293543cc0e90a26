/**
 * The state of a cluster slot, as `status` and the metrics show it.
 *
 * @module
 */

import * as v from 'valibot'
import { wholeNumber } from './json-schema.ts'

const slotStates = ['inactive', 'active', 'lost'] as const

export const slotStatusSchema = v.object({
  name: v.string(),
  database: v.string(),
  state: v.picklist(slotStates),
  /** The journal entries since the consumer's confirmed LSN. */
  lagEntries: wholeNumber,
  /** The WAL that a node keeps for the slot, and that node's `--slot-wal`. */
  retainedBytes: wholeNumber,
  retainedBytesMax: wholeNumber,
})

export type SlotStatus = Readonly<v.InferOutput<typeof slotStatusSchema>>

/** Combines the reports of all nodes. Each slot gets its highest state and lag, and the node that is closest to its limit. */
export function mergeSlotReports(reports: readonly SlotStatus[]): SlotStatus[] {
  const merged = new Map<string, SlotStatus>()
  const shareOf = ({ retainedBytes, retainedBytesMax }: SlotStatus): number => retainedBytes / retainedBytesMax
  for (const report of reports.toSorted((one, other) => one.name.localeCompare(other.name))) {
    const known = merged.get(report.name) ?? report
    merged.set(report.name, {
      ...(shareOf(report) > shareOf(known) ? report : known),
      state: slotStates.indexOf(report.state) > slotStates.indexOf(known.state) ? report.state : known.state,
      lagEntries: Math.max(report.lagEntries, known.lagEntries),
    })
  }
  return [...merged.values()]
}
