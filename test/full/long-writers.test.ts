/**
 * A statement that changes many rows does not delay other commits on its node until all of its rows have been decoded.
 */
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { assertInTime } from '#testing/wait.ts'

test(
  'other transactions commit on a node while a statement there changes many rows',
  { skip: needsCluster },
  async (context) => {
    await using cluster = await startCluster({ nodes: 2 })
    const [home, other] = [await cluster.connect(1), await cluster.connect(1)]
    await home.query('create table till (id int primary key, n int); insert into till values (1, 0)')
    await home.query('create table wares (id int primary key, n int not null)')
    await home.query('insert into wares select g, 0 from generate_series(1, 100000) g')
    await assertAllEqual(cluster)
    const begun = performance.now()
    let over = false
    const large = home.query('update wares set n = n + 1').finally(() => (over = true))
    let longestMs = 0
    while (!over) {
      const since = performance.now()
      await other.query('update till set n = n + 1 where id = 1')
      longestMs = Math.max(longestMs, performance.now() - since)
    }
    await large
    // If a commit had to wait for all earlier WAL to be decoded, it would take at least a quarter of the total time.
    const share = longestMs / (performance.now() - begun)
    assertInTime(
      context,
      share < 1 / 6,
      `a commit took ${Math.round(longestMs)} ms, ${share.toFixed(2)} of the time of the large one`,
    )
    await assertAllEqual(cluster)
    await Promise.all([home.end(), other.end()])
  },
)
