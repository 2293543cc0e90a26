/**
 * Creates the conditions under which nodes batch and forward autocommit statements (ADR 60). Nodes count conflicts by
 * unqualified table name, so the conflicts on `t` happen in another schema and leave the history's data alone.
 *
 * @module
 */
import type pg from 'pg'
import type { Cluster } from '../cluster.ts'
import { runFor } from '../wait.ts'
import { connect } from './sessions.ts'

/** More than the number of conflicts that makes a table hot. */
const loserCount = 8
/** A little more than the interval at which a node polls its conflict counters, ms. */
const pollMs = 300

/** Runs once on the cluster and on the plain server, so that their catalogs are equal. */
export const createContendedTable = `CREATE SCHEMA contended; CREATE TABLE contended.t (id int PRIMARY KEY, n int);
  INSERT INTO contended.t SELECT generate_series(1, ${loserCount}), 0;
  GRANT USAGE ON SCHEMA contended TO app; GRANT DELETE ON contended.t TO app`

/** A node batches or forwards a session's statements only after this many have been eligible. */
const warmUpCount = 7
const noChange = 'DELETE FROM contended.t WHERE false'

export const warmUp = async (client: pg.Client): Promise<void> => {
  for (let i = 0; i < warmUpCount; i++) await client.query(noChange)
}

/** Makes the nodes forward statements on table `t` for the next ten seconds. */
export const causeContention = async (cluster: Cluster): Promise<void> => {
  const [winner, poller] = await Promise.all([connect(cluster.urlOf(2)), connect(cluster.urlOf(1))])
  const losers = await Promise.all(Array.from({ length: loserCount }, () => connect(cluster.urlOf(1))))
  // A node polls its counters when it gets a statement that it could forward.
  const poll = async (): Promise<void> => {
    await runFor(pollMs)
    await poller.query(noChange)
  }
  try {
    await warmUp(poller)
    await poll()
    for (const [i, loser] of losers.entries())
      await loser.query(`BEGIN; UPDATE contended.t SET n = 1 WHERE id = ${i + 1}`)
    await winner.query('UPDATE contended.t SET n = 2')
    await Promise.allSettled(losers.map((loser) => loser.query('COMMIT')))
    await poll()
  } finally {
    await Promise.all([winner, poller, ...losers].map((client) => client.end()))
  }
}
