/**
 * A restore that cannot finish must say why, and leave nothing behind. The archives come from a node that was changed
 * behind its agent's back before its base backup, and changed back afterwards.
 */
import assert from 'node:assert/strict'
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster } from '#testing/cluster.ts'
import { processesOf } from '#testing/processes.ts'
import { mountDisk, needsMount } from '#testing/small-disk.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { tamperWith } from './tamper.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-restore-'))
chmodSync(root, 0o755)
after(() => rmSync(root, { recursive: true, force: true }))

/** Its base backup has a row that the journal inserts. */
const extraRow = join(root, 'extra-row')
/** Its base backup lacks a row that the journal updates. The apply worker skips such a change. */
const missingRow = join(root, 'missing-row')
/** It has a base backup of a new cluster, and no later journal. */
const baseOnly = join(root, 'base-only')
const target = join(root, 'target')

const allwrite = (...words: string[]) => run(allwriteBin, words)

/** Starts a command. Resolves when it has printed `text`, with a function that signals it and waits for its exit. */
async function startUntil(text: string, ...words: string[]) {
  const child: ChildProcess = spawn(allwriteBin, words, { stdio: ['ignore', 'ignore', 'pipe'] })
  let stderr = ''
  child.stderr?.setEncoding('utf8').on('data', (chunk: string) => (stderr += chunk))
  const closed = new Promise((resolve) => child.once('close', resolve))
  await until(`"${text}" is printed`, () => stderr.includes(text), { msMax: 300_000, everyMs: 5 })
  return async (signal?: NodeJS.Signals) => {
    if (signal !== undefined) child.kill(signal)
    return { code: await closed, stderr }
  }
}

function assertNothingLeft(): void {
  assert.equal(existsSync(target), false)
  assert.deepEqual(processesOf(target), [])
}

function parseFailure(stderr: string) {
  const pattern =
    /error: could not apply position (\d+): .*\nDETAIL: .* is position (\d+), at (\S+)\.\nHINT: .*run: allwrite (.*)\n/
  const [, failed, last, time = '', command = ''] = pattern.exec(stderr) ?? assert.fail(stderr)
  assert.equal(Number(last), Number(failed) - 1)
  return { last: Number(last), time, words: command.split(' ') }
}

describe('an archive with a record that cannot be applied', { skip: needsCluster }, () => {
  before(async () => {
    await using cluster = await startCluster({ nodes: 1 })
    const query = (sql: string) => withClient(cluster.url, (client) => client.query(sql))
    const insert = async (...ids: number[]): Promise<void> => {
      for (const id of ids) await query(`insert into item values (${id}, 0)`)
    }
    await cluster.command(['backup', '--to', baseOnly])
    await query('create table item (id int primary key, stock int)')
    await insert(1)
    await tamperWith(cluster, 1, 'insert into item values (5, 0)')
    await cluster.command(['backup', '--to', extraRow])
    await tamperWith(cluster, 1, 'delete from item')
    await cluster.command(['backup', '--to', missingRow])
    await tamperWith(cluster, 1, 'insert into item values (1, 0)')

    const archives = [extraRow, missingRow]
    const followers = await Promise.all(
      archives.map((archive) => startUntil('following', 'backup', '--to', archive, '--follow', '--data', cluster.dir)),
    )
    try {
      await insert(2, 3, 4, 5, 6)
      await query('update item set stock = 1 where id = 1')
      await insert(7, 8)
      const committed = Date.now()
      for (const archive of archives) {
        const archivedUntil = async () =>
          Date.parse((await allwrite('backup', 'list', archive)).stdout.trim().split(/\s+/).at(-1) ?? '')
        await until('the commits are archived', async () => (await archivedUntil()) > committed, { everyMs: 1_000 })
      }
    } finally {
      for (const stop of followers) await stop('SIGTERM')
    }
  })

  test('a restore fails with the position, the reason and a command that restores every earlier commit', async () => {
    const { code, stderr } = await allwrite('restore', '--from', extraRow, '--to', target)
    assert.equal(code, 1)
    assert.match(stderr, /could not apply position \d+: duplicate key/)
    assertNothingLeft()
    const { last, time, words } = parseFailure(stderr)

    assert.equal((await allwrite(...words)).code, 0)
    await using restored = await startCluster({ nodes: 1, from: { dir: target } })
    rmSync(target, { recursive: true })
    const { rows } = await withClient(restored.url, (client) =>
      client.query('select array_agg(id order by id) as ids from item'),
    )
    assert.deepEqual(rows, [{ ids: [1, 2, 3, 4, 5] }], 'row 5 is the planted one')

    const stop = await startUntil(
      'restoring the journal',
      'restore',
      '--from',
      extraRow,
      '--to',
      target,
      '--time',
      time,
    )
    const byTime = Number(/journal up to position (\d+)/.exec((await stop('SIGINT')).stderr)?.[1])
    assert(byTime <= last, 'the time precedes the record')
  })

  test('verify replays the archive to its end, and finds a change that the apply worker would skip', async () => {
    const work = join(root, 'work')
    mkdirSync(work, { mode: 0o755 })
    const { code, stderr } = await allwrite('backup', 'verify', missingRow, '--work', work)
    assert.equal(code, 1)
    assert.match(stderr, /could not apply position \d+: a change to .*item.* matched 0 rows/)
    const end = Number(/intact from position \d+ to (\d+)/.exec(stderr)?.[1])
    assert(parseFailure(stderr).last <= end - 3, 'the position is that of the update, not of the two later inserts')
    assert.deepEqual(readdirSync(work), [])
  })

  test(
    'verify does not start, or gives up, before it would fill its file system',
    { skip: needsMount },
    async (context) => {
      const work = join(root, 'small-disk')
      const disk = mountDisk(work, 400)
      context.after(() => disk.unmount())
      const leaveFree = (mebibytes: number): void => {
        const { bavail, bsize } = statfsSync(work)
        execFileSync('fallocate', ['-l', String(bavail * bsize - mebibytes * 2 ** 20), join(work, 'live-data')])
      }
      leaveFree(50)
      const refused = await allwrite('backup', 'verify', baseOnly, '--work', work)
      assert.match(
        refused.stderr,
        /not enough free space.*\n.*needs at least \d+ MiB. 50 MiB are free, and 40 MiB must/,
      )
      assert.match(refused.stderr, /no journal has been archived after the backup/)
      rmSync(join(work, 'live-data'))

      const exit = await startUntil('starting the copy', 'backup', 'verify', baseOnly, '--work', work)
      leaveFree(35)
      const cancelled = await exit()
      assert.match(cancelled.stderr, /not enough free space.*\n.*The restore was cancelled/)
      assert.deepEqual([refused.code, cancelled.code, readdirSync(work), processesOf(work)], [1, 1, ['live-data'], []])
    },
  )

  test('SIGINT and SIGTERM end a restore at every stage, and it leaves nothing behind', async () => {
    const stages = ['restoring the base backup', 'restoring the journal', 'starting the copy', 'reading the journal']
    for (const [index, stage] of stages.entries()) {
      const stop = await startUntil(stage, 'restore', '--from', extraRow, '--to', target)
      const { code, stderr } = await stop(index % 2 === 0 ? 'SIGINT' : 'SIGTERM')
      assert.equal(code, 1, stage)
      assert.match(stderr, /error: cancelled\n$/)
      assertNothingLeft()
    }
  })
})
