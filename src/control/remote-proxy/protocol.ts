/**
 * The messages between a remote proxy and a supervisor (ADR 102). `host/` is the proxy's side, and `machine/` the cluster's.
 *
 * | sender     | method              | body                                                            |
 * | ---------- | ------------------- | --------------------------------------------------------------- |
 * | supervisor | `login`             | {@link LoginConfig}, before the first report and after a change |
 * | supervisor | `report`            | {@link Report}, every 250 ms and after a change                 |
 * | proxy      | `heartbeat`         | {@link Heartbeat}, every second                                 |
 * | proxy      | `write-node`, `pin` | a call that asks a node to take over                            |
 * | both       | `cancel`            | a call with a cancel key that the first proxy does not know     |
 *
 * Proxies and machines are upgraded separately, so a later release may only add optional fields and methods.
 *
 * @module
 */
import * as v from 'valibot'
import { listOf, wholeNumber } from '../../core/json-schema.ts'
import { viewSchema } from '../../proxy/view.ts'
import { lineageSchema } from '../model/lineage.ts'

export const heartbeatEveryMs = 1_000

export const loginSchema = v.object({
  /** See login/proxy-token.ts. */
  keys: v.object({ password: v.string(), vouchKey: v.string(), sealKey: v.string(), mockSecret: v.string() }),
  files: v.object({
    'pg_hba.conf': v.string(),
    'root.crt': v.nullable(v.string()),
    'aws.json': v.nullable(v.string()),
  }),
  /** The settings that the RDS API has given the pool of the standard endpoints. */
  pool: v.optional(
    v.object({
      MaxConnectionsPercent: v.exactOptional(v.number()),
      MaxIdleConnectionsPercent: v.exactOptional(v.number()),
      ConnectionBorrowTimeout: v.exactOptional(v.number()),
      IdleClientTimeout: v.exactOptional(v.number()),
      SessionPinningFilters: v.exactOptional(listOf(v.string())),
      InitQuery: v.exactOptional(v.string()),
    }),
    {},
  ),
})
export type LoginConfig = v.InferOutput<typeof loginSchema>

export const reportSchema = v.object({
  lineage: lineageSchema,
  /** The sender's number. */
  machine: wholeNumber,
  isUp: v.boolean(),
  /** The number of other machines that the sender hears from. */
  livePeers: wholeNumber,
  /** The machines that the sender has found without power or network, while it heard from a majority. */
  lostPeers: v.optional(listOf(wholeNumber), []),
  clockMs: v.number(),
  machines: listOf(
    v.object({
      machine: wholeNumber,
      host: v.string(),
      port: wholeNumber,
      zone: v.optional(v.string()),
      nodes: listOf(wholeNumber),
    }),
  ),
  view: viewSchema,
})
export type Report = v.InferOutput<typeof reportSchema>
