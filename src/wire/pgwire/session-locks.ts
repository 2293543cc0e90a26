/**
 * The `allwrite.session` reports that keep a pool from repeating or losing a session-level advisory lock (ADR 49).
 *
 * @module
 */

/** The session's locks may now differ from those that it held before the running request. */
export const locksChangedReport = 'advisory locks changed'

/** The running request has undone its changes, so the session holds the same locks as before it. */
export const locksRestoredReport = 'advisory locks restored'
