/**
 * Moves a running PostgreSQL server, the source, into the cluster (ADR 128). The import is an ordinary client of both.
 *
 * Contract
 * 1. `checkImport` leaves both systems as they were.
 * 2. Every other operation can be killed at any time. Repeating it continues where it stopped, because each step is
 *    recorded in the cluster, in the transaction that performs it (ledger.ts).
 * 3. `cutOver` succeeds only if the source's schema is unchanged and the cluster has all its committed changes.
 * 4. On the source, the import creates only publications, slots and, for the way back, subscriptions.
 *
 * Failures: a lost connection or a conflict is retried for about two minutes. Every expected failure is an
 * AllwriteError. No message and no command line contains a password.
 *
 * @module
 */
export { abortImport } from './abort.ts'
export { checkImport } from './check.ts'
export { cutOver, type CutoverOptions } from './cutover.ts'
export { findDumpTools } from './dump.ts'
export { formatFinding, type Finding } from './finding.ts'
export type { ImportContext, Selection } from './plan.ts'
export { runImport } from './run.ts'
