/**
 * Collects the positions of sequences from all nodes, for a backend that reads them (positions.sql). Allocating a value costs nothing
 * for this.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../../core/errors.ts'
import type { DatabaseId, Position } from '../../../../core/ids.ts'
import type { DatabaseHost, NodeServices, Query } from '../../../feature-api.ts'
import { combineReports, type Report, type SequencePosition } from './combine-reports.ts'

/** The first word of a backend's request, and the type of the local peer request as which it arrives (features/activity). */
export const positionsUpcall = 'sequence-positions'
/** The same for allwrite.check_allocation(). */
export const orderUpcall = 'sequence-order'
const reportsRequest = 'sequence-reports'
/** How long a node waits until it has applied what another node has, in ms. */
const lagMsMax = 1_000

const reportsSql = 'SELECT r::text AS report FROM allwrite.sequence_reports($1) r'
const readableSql = `SELECT name FROM allwrite.range
  WHERE (sequence = $1 OR $1 = 0) AND ($2::name IS NULL OR has_sequence_privilege($2, sequence, 'SELECT, USAGE'))`

interface Services {
  readonly isOutOfOrder: (oid: string, ageMs: number) => Promise<boolean>
  /** Runs before this node reports its positions to a reader. */
  readonly settle: () => Promise<void>
}

export interface Positions {
  /** Starts to respond to the database's backends. */
  serve(services: Services): void
  /** Returns undefined if the sequence is unknown or locked. */
  of(oid: string): Promise<SequencePosition | undefined>
  /** Resolves when the nearby nodes have applied all that this node has, or have taken too long. */
  appliedElsewhere(): Promise<void>
}

interface ReportsRequest {
  readonly database: DatabaseId
  readonly names: readonly string[]
  readonly applied: Position
}

interface Reports {
  readonly reports: readonly Report[]
  readonly applied: Position
}

interface BackendRequest {
  readonly databaseOid: string
  readonly role: string
  /** The OID, or 0 for all sequences, and then whether the reader is a dump, or the age of its transaction in ms. */
  readonly words: readonly string[]
}

const readReports = async (query: Query, names: readonly string[]): Promise<Report[]> =>
  names.length === 0 ? [] : (await query(reportsSql, [names])).map(({ report }) => JSON.parse(report ?? '') as Report)

const catchUp = async ({ order }: NodeServices, position: Position): Promise<void> => {
  if (order.applied >= position) return
  await order.whenApplied(position, AbortSignal.timeout(lagMsMax)).catch(() => undefined)
}

const ask = (host: DatabaseHost, node: number, names: readonly string[]): Promise<Reports | undefined> => {
  const request: ReportsRequest = { database: host.database, names, applied: host.order.applied }
  return host.peers.send(node, reportsRequest, request).then(
    (response) => response as Reports,
    () => undefined,
  )
}

/** @param role the reader, whose privileges apply */
const collect = async (host: DatabaseHost, oid: string, role: string | null, isDump: boolean) => {
  const names = (await host.query(readableSql, [oid, role])).map(({ name }) => name ?? '')
  const responses = await Promise.all(host.topology().others.map((node) => ask(host, node, names)))
  // The other nodes may have begun a new sequence epoch.
  for (const response of responses) if (response) await catchUp(host, response.applied)
  const others = responses.map((response) => new Map(response?.reports.map((report) => [report.name, report])))
  return (await readReports(host.query, names)).map((own) => {
    const reports = others.map((byName) => byName.get(own.name))
    return { own, position: combineReports(own, reports, isDump) }
  })
}

/** Registers the node's handlers. Returns the function that adds an open database. */
export const servePositions = (node: NodeServices): ((host: DatabaseHost) => Positions) => {
  const hosts = new Map<DatabaseId, DatabaseHost>()
  const ids = new Map<number, DatabaseId>()
  const served = new WeakMap<DatabaseHost, Services>()
  const hostOf = (database: DatabaseId | undefined): DatabaseHost => {
    const host = database === undefined ? undefined : hosts.get(database)
    if (host === undefined) throw new AllwriteError('unavailable', 'the database is not open')
    return host
  }
  node.peers.handle(reportsRequest, async (body): Promise<Reports> => {
    const { database, names, applied } = body as ReportsRequest
    if (!node.serving()) throw new AllwriteError('unavailable', 'the node is not serving')
    await catchUp(node, applied)
    await served.get(hostOf(database))?.settle()
    return { reports: await readReports(hostOf(database).query, names), applied: node.order.applied }
  })
  node.peers.handle(positionsUpcall, async (body) => {
    const { databaseOid, role, words } = body as BackendRequest
    const host = hostOf(ids.get(Number(databaseOid)))
    await served.get(host)?.settle()
    const rows = await collect(host, words[0] ?? '', role, words[1] === 'true')
    const entries = rows.map(({ own, position }) =>
      [` ${own.oid}`, own.called ? own.position : '', position.value, position.called].join(':'),
    )
    return entries.join('')
  })
  node.peers.handle(orderUpcall, async (body) => {
    const { databaseOid, words } = body as BackendRequest
    return served.get(hostOf(ids.get(Number(databaseOid))))?.isOutOfOrder(words[0] ?? '', Number(words[1]))
  })
  return (host) => {
    hosts.set(host.database, host)
    host.onClose(() => hosts.delete(host.database))
    return {
      serve(services) {
        served.set(host, services)
        ids.set(host.oid, host.database)
        host.onClose(() => ids.delete(host.oid))
      },
      of: async (oid) => (await collect(host, oid, null, false))[0]?.position,
      async appliedElsewhere() {
        const { others, isNear } = host.topology()
        const asked = Promise.all(others.filter(isNear).map((other) => ask(host, other, [])))
        await Promise.race([asked, delay(lagMsMax, undefined, { ref: false })])
      },
    }
  }
}
