/** The main job, done by the npm package as a user installs it: outside the checkout, and without development dependencies. */
import assert from 'node:assert/strict'
import { cpSync, existsSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { root, runSuccessfully, withTempDirectory } from './installed.ts'

/** Packs a copy of the checkout that has never been built, installs the package in the directory, and returns its command. */
async function installPackage(folder: string): Promise<string> {
  const source = join(folder, 'source')
  for (const name of ['package.json', 'tsconfig.base.json', 'bin', 'scripts', 'src'])
    cpSync(join(root, name), join(source, name), { recursive: true })
  symlinkSync(join(root, 'node_modules'), join(source, 'node_modules'))
  const file = (await runSuccessfully('npm', ['pack', '--silent', '--pack-destination', folder], source)).trim()
  rmSync(source, { recursive: true })
  assert.match(file, /^allwrite-.*\.tgz$/)
  const install = ['install', '--prefix', folder, '--prefer-offline', '--no-audit', '--no-fund', join(folder, file)]
  await runSuccessfully('npm', install, folder)
  assert(!existsSync(join(folder, 'node_modules/typescript')), 'no development dependency is installed')
  return join(folder, 'node_modules/.bin/allwrite')
}

const valueOf = (url: string, sql: string): Promise<unknown> =>
  withClient(url, async (client) => (await client.query({ text: sql, rowMode: 'array' })).rows[0]?.[0])

const notesOf = ({ url }: Cluster): Promise<unknown> =>
  valueOf(url, `select string_agg(text, ' ' order by id) from note`)

async function assertConsoleLoads(cluster: Cluster): Promise<void> {
  const { http } = JSON.parse(await cluster.command(['status', '--json']))
  const assets = (await (await fetch(`${http}/console/`)).text()).match(/\/console\/assets\/[^"]+/g) ?? []
  assert(assets.some((path) => path.endsWith('.js')))
  for (const path of assets) assert.equal((await fetch(`${http}${path}`)).status, 200, path)
}

test(
  'the installed package starts, survives a kill, undoes, verifies, backs up, restores, clones and serves its console',
  { skip: needsCluster },
  () =>
    withTempDirectory(async (folder) => {
      const bin = await installPackage(folder)
      const [archive, restored, cloned] = [join(folder, 'archive'), join(folder, 'restored'), join(folder, 'cloned')]
      {
        await using cluster = await startCluster({
          bin,
          nodes: 2,
          args: ['--backtrack-window', '1h', '--threads', '2'],
        })
        await withClient(cluster.url, async (client) => {
          await client.query('create table note (id serial primary key, text text)')
          await client.query(`insert into note (text) values ('before')`)
          const { rows } = await client.query(
            'insert into note (text) select $1 returning current_setting($2) as dir',
            ['mistake', 'data_directory'],
          )
          const writeNode = /\/(n\d+)\/pgdata$/.exec(rows[0].dir)?.[1] ?? ''
          await cluster.command(['kill', writeNode])
          await client.query(`insert into note (text) values ('after')`)
          await cluster.command(['start', writeNode])
        })
        await waitForAllServing(cluster)
        await assertAllEqual(cluster)
        assert.equal(await notesOf(cluster), 'before mistake after')

        const secondNewest = `select id from allwrite.find_transactions(only_table => 'note') offset 1`
        await cluster.command(['undo', String(await valueOf(cluster.url, secondNewest)), '--yes'])
        assert.equal(await notesOf(cluster), 'before after')
        assert.match(await cluster.command(['verify', '--fast']), / on n1, n2;/)
        await assertConsoleLoads(cluster)
        await cluster.command(['backup', '--to', archive])
        await cluster.command(['clone', '--to', cloned, '--nodes', '1'])
      }
      await runSuccessfully(bin, ['backup', 'verify', archive], folder)
      await runSuccessfully(bin, ['restore', '--from', archive, '--to', restored, '--nodes', '1'], folder)
      for (const dir of [restored, cloned]) {
        await using copy = await startCluster({ bin, nodes: 1, from: { dir } })
        assert.equal(await notesOf(copy), 'before after', dir)
      }
    }),
)
