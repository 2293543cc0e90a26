/**
 * Allwrite's own message that keeps a pool from repeating or losing a session-level advisory lock (ADR 49).
 *
 * @module
 */

/** The `allwrite.session` report that an agent sends to a pool when a request acquires or releases such a lock. */
export const sessionLockReport = 'advisory lock'
