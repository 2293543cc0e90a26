/**
 * Limits for which the server reserves connections, workers and slots when it starts.
 *
 * @module
 */

/**
 * The maximum number of databases in a cluster, including the first. WAL senders, workers and connections are reserved
 * for each, whether or not it exists (ADR 30).
 */
export const databasesMax = 32

/** The maximum number of subscriptions in a cluster. Each may use a connection on every node. */
export const subscriptionsMax = 16

/**
 * The maximum number of user slots, and of user replication connections, per node. The server reserves this many in
 * addition to the agent's.
 */
export const userSlotsMax = 16
