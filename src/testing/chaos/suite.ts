/**
 * The workloads, under the names that the command line and the reports use.
 *
 * @module
 */
import { advisoryLocks } from '../workloads/advisory-locks.ts'
import { bank } from '../workloads/bank.ts'
import type { Workload } from '../workloads/contract.ts'
import { foreignKey } from '../workloads/foreign-key.ts'
import { listAppend } from '../workloads/list-append.ts'
import type { ListAppendOptions } from '../workloads/list-append.ts'
import { longFork } from '../workloads/long-fork.ts'
import { monotonic } from '../workloads/monotonic.ts'
import { schemaChanges } from '../workloads/schema-changes.ts'
import { sequences } from '../workloads/sequences.ts'
import type { Settings } from '../workloads/sessions.ts'
import { set } from '../workloads/set.ts'
import { unique } from '../workloads/unique.ts'

/** List-append with SERIALIZABLE transactions, whose writers must be serializable. A reader may be on another node (G4a). */
const serializable = (options: ListAppendOptions = {}): Workload =>
  listAppend({
    level: 'session-snapshot-isolation',
    ...options,
    name: 'serializable',
    begin: 'begin isolation level serializable',
    writersLevel: 'session-serializable',
    aloneShare: 0,
  })

/** List-append in which no read may be stale on any node. */
const clusterReads = (options: ListAppendOptions = {}): Workload =>
  listAppend({
    ...options,
    name: 'cluster-reads',
    settings: { 'allwrite.consistency': 'cluster' },
    level: 'strong-snapshot-isolation',
  })

/**
 * List-append in which no read may miss an acknowledged commit, whichever proxy it uses. Most transactions are one autocommit
 * statement on one of two keys, so a read follows a write closely. It is not in {@link suite}, because node ports may be stale.
 */
export const endpointReads = (proxies: number, settings: Settings): Workload =>
  listAppend({
    name: 'endpoint-reads',
    settings,
    level: 'strong-snapshot-isolation',
    // Another node can apply a commit before the write node has finished and acknowledged it (docs/connect.md).
    realTime: settings['allwrite.reads'] === 'balanced' ? 'writers' : 'all',
    liveKeys: 2,
    operationsMax: 1,
    aloneShare: 0.9,
    // The proxies take turns of two seconds. A proxy's own commits would tell it how far its reads must catch up.
    mayAppend: (endpoint) => endpoint === 1 + (Math.floor(performance.now() / 2_000) % proxies),
  })

/** Maps each name to a function that creates a new instance of the workload. */
export const suite = {
  'list-append': listAppend,
  serializable,
  'cluster-reads': clusterReads,
  bank,
  'long-fork': longFork,
  unique,
  'foreign-key': foreignKey,
  set,
  monotonic,
  sequences,
  'schema-changes': schemaChanges,
  'advisory-locks': advisoryLocks,
} as const satisfies Readonly<Record<string, () => Workload>>

export type WorkloadName = keyof typeof suite

export const workloadNames = Object.keys(suite) as WorkloadName[]
