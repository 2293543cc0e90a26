/** The size of one database's queue of undelivered Lambda events, as an agent reports it to its supervisor. */
export interface EventQueueCounts {
  readonly waiting: number
  /** The events that are not sent again until an operator retries them. */
  readonly held: number
  /** The age of the oldest waiting event, or 0 if there is none. */
  readonly oldestSeconds: number
}
