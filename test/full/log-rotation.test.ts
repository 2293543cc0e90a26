/** The log files of a running cluster stay bounded, even without a supervisor. */
import assert from 'node:assert/strict'
import { appendFileSync, mkdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { isAlive, signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'

const mebibyte = 1024 * 1024

test('every log is rotated while its process runs and the supervisor is dead', { skip: needsCluster }, async () => {
  await using cluster = await startCluster({ nodes: 1 })
  signal(cluster.pid, 'SIGKILL')
  await until('the supervisor is gone', () => !isAlive(cluster.pid))
  const client = await cluster.connect(1)
  try {
    const fail = (text: string): Promise<void> =>
      assert.rejects(client.query(`SELECT '${text}'::int`), { code: '22P02' })
    // The server logs the value and the statement: 2 MiB each time.
    for (let round = 0; round < 9; round++) await fail('x'.repeat(mebibyte))
    // The other processes log too little to be flooded from outside.
    const others = ['n1/agent.log', 'journal.log', 'proxy.log', 'etcd/etcd.log']
    mkdirSync(join(cluster.dir, 'etcd'))
    for (const name of others) appendFileSync(join(cluster.dir, name), Buffer.alloc(21 * mebibyte, '\n'))

    for (const name of ['n1/postgres.log', ...others]) {
      const path = join(cluster.dir, name)
      await until(`${name} is rotated`, () => statSync(path).size < 4 * mebibyte, { msMax: 20_000 })
      const kept = statSync(`${path}.1`).size
      assert.ok(kept >= 16 * mebibyte && kept <= 22 * mebibyte, `${name}.1 has ${kept} bytes`)
    }
    await fail('after rotation')
    assert.match(readFileSync(join(cluster.dir, 'n1/postgres.log'), 'utf8'), /after rotation/)
  } finally {
    await client.end()
    await cluster.command(['stop'])
  }
})
