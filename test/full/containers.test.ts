/**
 * Tests the Containerfile and the compose file without a container engine, which is rarely available. The
 * Containerfile's commands run in a directory. Each service runs on a test bed host, under its own host name, as an
 * unprivileged user and in its own PID namespace. This machine serves as the base image.
 */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { chownSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { parse } from 'yaml'
import { enterTestBed, createTestBed, needsTestBed, type Host } from '#testing/test-bed/network-namespaces.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { missing, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { root } from '../system/installed.ts'
import { buildImage, type Image } from './image.ts'

interface Service {
  readonly command?: readonly string[]
  readonly environment?: Readonly<Record<string, string>>
  readonly healthcheck: { readonly test: readonly string[] }
}

const skip = needsCluster || needsTestBed || missing('micromamba')
/** initdb requires a user with a name. UID 1 is `daemon`. */
const user = 1

// Build the image first, because the test bed cannot reach the package registries.
if (skip === false) process.env['ALLWRITE_TEST_IMAGE'] ??= JSON.stringify(buildImage())
enterTestBed()

const containerOf = (image: Image, name: string, service: Service, host: Host) => {
  const volume = join(image.folder, name)
  mkdirSync(volume, { mode: 0o700 })
  chownSync(volume, user, user)
  const asUser = (token = ''): string[] => [
    ...`setpriv --reuid=${user} --regid=${user} --clear-groups --pdeathsig keep env -i`.split(' '),
    ...Object.entries({ ...image.env, ...service.environment, ALLWRITE_DATA: volume }).map(
      ([variable, value]) => `${variable}=${value.replace('${ALLWRITE_TOKEN:-}', token)}`,
    ),
  ]
  let running: ChildProcess
  let printed = ''
  const exec = async (...words: readonly string[]): Promise<string> => {
    const first = readFileSync(`/proc/${running.pid}/task/${running.pid}/children`, 'latin1').trim()
    const { code, stdout, stderr } = await run('nsenter', [
      '-t',
      first,
      '--net',
      '--pid',
      '--mount',
      ...asUser(),
      ...words,
    ])
    assert.equal(code, 0, `${name}: ${words.join(' ')}\n${stdout}${stderr}${printed}`)
    return stdout
  }
  return {
    exec,
    printed: () => printed,
    async up(token?: string) {
      const apart = ['unshare', '--pid', '--ipc', '--mount-proc', '--kill-child']
      const [program = '', ...words] = [
        ...host.enter,
        ...apart,
        ...asUser(token),
        ...image.entrypoint,
        ...(service.command ?? image.command),
      ]
      running = spawn(program, words, { cwd: '/' })
      for (const stream of [running.stdout, running.stderr])
        stream?.on('data', (text: Buffer) => (printed += text.toString()))
      const isHealthy = (): Promise<boolean> =>
        exec(...service.healthcheck.test.slice(1)).then(
          () => true,
          () => running.exitCode !== null,
        )
      await until(`${name} is healthy`, isHealthy, { msMax: 180_000, everyMs: 2_000 }).catch(() => assert.fail(printed))
      assert.equal(running.exitCode, null, printed)
    },
    async kill() {
      if (running?.kill('SIGKILL')) await once(running, 'close')
    },
  }
}

test(
  'the image builds, its three services form one cluster, and any one of them can die and return',
  { skip },
  async (context) => {
    const image: Image = JSON.parse(process.env['ALLWRITE_TEST_IMAGE'] ?? '')
    const { services }: { services: Record<string, Service> } = parse(
      readFileSync(join(root, 'packaging/compose.yaml'), 'utf8'),
      { merge: true },
    )
    const { hosts } = createTestBed(3)
    const names = Object.keys(services).map((name, at) => `${hosts[at]!.address} ${name}\n`)
    writeFileSync(join(image.folder, 'hosts'), `127.0.0.1 localhost\n${names.join('')}`)
    // The test bed has its own mount namespace, so the host's file is unaffected.
    await run('mount', ['--bind', join(image.folder, 'hosts'), '/etc/hosts'])
    const all = Object.entries(services).map(([name, service], at) => containerOf(image, name, service, hosts[at]!))
    context.after(() => Promise.all(all.map((container) => container.kill())))
    const [db1, db2, db3] = all
    assert(db1 && db2 && db3)

    await db1.up()
    await db1.exec('allwrite', 'psql', '-c', 'create table orders (id int primary key)')
    await db1.exec('node', '-e', `require('${image.folder}/opt/allwrite/node_modules/@aws-sdk/client-s3')`)
    assert.match(await db1.exec('etcd', '--version'), /^etcd Version: 3\.5\./)
    const [token] = /aw1\.\S+/.exec(await db1.exec('allwrite', 'token', '--address', 'db1')) ?? []
    await Promise.all([db2.up(token), db3.up(token)])
    const status = async (): Promise<{ cluster: string; machines: { vote?: boolean }[] }> =>
      JSON.parse(await db1.exec('allwrite', 'status', '--json'))
    await until('three votes', async () => (await status()).machines.filter(({ vote }) => vote).length === 3, {
      msMax: 120_000,
      everyMs: 2_000,
    })

    const { cluster } = await status()
    for (const [at, container] of [db1, db2].entries()) {
      await container.kill()
      const fromOutside = Object.assign(new URL(cluster), { hostname: hosts[2]!.address }).href
      await withClient(fromOutside, (client) => client.query('insert into orders values ($1)', [at])).catch(
        (error: unknown) => assert.fail(`${String(error)}\n${db3.printed()}`),
      )
      await container.up()
      assert.match(
        await container.exec('allwrite', 'psql', '-c', `select count(*) || ' orders' from orders`),
        new RegExp(`${at + 1} orders`),
      )
    }
  },
)
