/** Each release finds the other's `allwrite.procedure` table and instrumented copies in the data directory. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster } from '#testing/cluster.ts'
import { buildRelease, needsRelease } from '#testing/releases.ts'
import { previous } from './previous-release.ts'

const schemaSql = `create table log (n int);
  create procedure log_twice() language plpgsql as $$ begin
    insert into log values (1);
    execute 'declare held cursor with hold for select 1';
    commit;
    insert into log values (2);
  end $$`

test(
  'a procedure that commits works after an upgrade, a downgrade and another upgrade',
  { skip: needsCluster || needsRelease(previous.commit) },
  async () => {
    const oldBin = await buildRelease(previous.commit)
    await using cluster = await startCluster({ nodes: 1, bin: oldBin })
    const run = (sql: string) => withClient(cluster.urlOf(1), (client) => client.query(sql))
    await run(schemaSql)
    await run('call log_twice()')
    await cluster.command(['cluster-version', 'hold'])
    for (const bin of [allwriteBin, oldBin, allwriteBin]) {
      await cluster.stop()
      await cluster.upgrade(bin)
      await run('call log_twice()')
    }
    assert.equal((await run('select from log')).rowCount, 8)
  },
)
