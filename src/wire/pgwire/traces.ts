/**
 * The part of a report (report.ts) that tells a pool what a statement leaves in its backend for good (ADR 28).
 *
 * @module
 */
import type { Report } from './report.ts'

export interface Traces {
  /** Precedes a SET LOCAL that defines this custom setting. */
  readonly defines?: string
  /** Precedes a SET LOCAL of a setting in parse-settings.ts. */
  readonly setsParseSetting?: true
  /** Precedes a SHOW. The position of the database's last DDL that the agent has seen, or of the transaction's own. */
  readonly schemaChangedAt?: number
  /** Precedes a statement whose functions and triggers leave only plans, which DISCARD PLANS removes. */
  readonly plans?: true
  /** Precedes a statement that calls any other functions or triggers. The number changes whenever the definition of a function may have changed. */
  readonly catalogVersion?: number
  /** Precedes each request if any may leave the result of a constant call, such as `tenant()`, in a cache that no statement clears. */
  readonly folds?: true
}

export const tracesReport = (traces: Traces): Report & Traces => traces

export const foldsReport = tracesReport({ folds: true })

/** The start of a query with which a pool inspects a backend. The agent treats it like a call of the pool's functions. */
export const poolSelect = 'SELECT /* allwrite.pool */'
