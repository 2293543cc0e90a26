/**
 * Transaction pooling in front of the nodes. Client connections survive the loss of server connections (ADR 28, 29). A
 * session borrows a server connection for each transaction, and its state is restored there. State that cannot be moved
 * pins the session, and the pool reports the reason.
 *
 * Contract: see pool.ts (clients and logins), requests.ts (one client) and failover.ts (a lost connection).
 *
 * @module
 */
export { createPool, type ClientInfo, type Pool, type PoolOptions } from './pool.ts'
export { CommitProgress } from './connections/commit-progress.ts'
export type { FailoverCounts } from './context.ts'
export { validatePoolSettings, settingFromText, type PoolSettings } from './settings.ts'
