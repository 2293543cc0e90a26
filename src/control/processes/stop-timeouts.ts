/**
 * How long each process may take to shut down cleanly before it is killed, in ms. An agent waits up to 20 s for its
 * server's checkpoint, and the journal waits for one sync.
 *
 * @module
 */
export const stopTimeoutsMs = { proxy: 2_000, agent: 25_000, journal: 5_000, link: 1_000 } as const
