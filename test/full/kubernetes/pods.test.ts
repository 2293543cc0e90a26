/**
 * Follows docs/kubernetes.md under a write load. A real control plane turns the chart into pods, and kubelet.ts runs them from the
 * built image. The tests share one release and run in order.
 */
import assert from 'node:assert/strict'
import { connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { describeErrors, lostRows, startLoad, type Load } from '#testing/load.ts'
import { installS3, startS3 } from '#testing/s3.ts'
import { loadTableWithoutKey } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import { missing } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { buildImage } from '../image.ts'
import { installKubernetes, startControlPlane, type ApiObject, type ControlPlane } from './control-plane.ts'
import { startKubelet, type Kubelet, type RunningPod } from './kubelet.ts'

const skip = needsCluster || needsTestBed || needsEtcd || missing('micromamba')
if (skip === false) {
  await installKubernetes()
  await installS3()
  process.env['ALLWRITE_TEST_IMAGE'] ??= JSON.stringify(buildImage())
}
enterTestBed()

const patiently = { msMax: 400_000, everyMs: 1_000 }
let plane: ControlPlane
let kubelet: Kubelet
let password = ''
let load: Load | undefined

const pod = (number: number): RunningPod => kubelet.pods.get(`shop-${number}`) ?? assert.fail(`no pod shop-${number}`)
const urlOf = (host: string, port: number): string => `postgresql://postgres:${password}@${host}:${port}/postgres`

/** Runs a command of the manual. `kubectl exec` needs a real kubelet, so the test enters the container itself. */
const type = async (command: string): Promise<string> => {
  const [, number, line] = /^kubectl -n shop exec shop-(\d) -- (.*)$/.exec(command) ?? []
  if (line === undefined) return plane.sh(command)
  const { code, stdout, stderr } = await pod(Number(number)).container!.exec(['sh', '-c', line])
  assert.equal(code, 0, `${command}\n${stdout}${stderr}`)
  return stdout + stderr
}

const status = async (number = 0): Promise<ApiObject> =>
  (await fetch(`http://${pod(number).host.address}:15435/status`)).json()

/** Waits until all pods are ready, and the cluster has exactly these machines with a vote each. */
const untilSettled = (count: number): Promise<readonly string[]> =>
  until(
    `the cluster has ${count} machines`,
    async () => {
      const pods = [...kubelet.pods.values()]
      assert.deepEqual(
        pods.map(({ isReady, object }) => isReady && !object.metadata.deletionTimestamp),
        Array(count).fill(true),
      )
      const { machines, nodes } = await status()
      const states = machines.map(({ state, vote, etcd }: ApiObject) => `${state} ${vote} ${etcd}`)
      assert.deepEqual(states, Array(count).fill('up true up'))
      assert.deepEqual(
        nodes.map(({ state }: ApiObject) => state),
        Array(count).fill('serving'),
      )
      return machines.map(({ id }: ApiObject) => id)
    },
    patiently,
  )

const assertNothingLost = async (): Promise<void> => {
  const { length } = load!.acknowledged
  await until('writes continue', () => load!.acknowledged.length > length, patiently)
  const soFar = { ...load!, acknowledged: [...load!.acknowledged] }
  for (const { host } of kubelet.pods.values())
    await withClient(urlOf(host.address, 15_432), async (client) => {
      await client.query(`set allwrite.consistency = 'cluster'`)
      assert.deepEqual(await lostRows(soFar, client), [])
      assert.deepEqual((await client.query('select id from load group by id having count(*) > 1')).rows, [])
    })
  assert.deepEqual(kubelet.problems, [])
}

const untilReplaced = (old: readonly RunningPod[]): Promise<boolean> =>
  until(
    'the pods are replaced',
    () => old.every((one) => ![one, undefined].includes(kubelet.pods.get(one.name))),
    patiently,
  )

/** A busy machine can fail a probe, so this asks only whether the pod has ever been ready. */
const isInService = ({ hasBeenReady, object }: RunningPod): boolean =>
  hasBeenReady && !object.metadata.deletionTimestamp

let hasFailed = false
const step = (name: string, body: () => Promise<void>): void =>
  void test(name, { skip }, async (context) => {
    assert(!hasFailed, 'an earlier step has failed')
    const from = kubelet.output().length
    await body().catch((error: unknown) => {
      hasFailed = true
      context.diagnostic([...kubelet.problems, kubelet.output().slice(from).slice(-12_000)].join('\n'))
      throw error
    })
  })

before(async () => {
  if (skip !== false) return
  const { hosts } = createTestBed(30)
  plane = await startControlPlane(switchAddress)
  kubelet = startKubelet(plane, 'shop', JSON.parse(process.env['ALLWRITE_TEST_IMAGE']!), hosts)
})
after(async () => {
  await load?.stop()
  await kubelet?.[Symbol.asyncDispose]()
  await plane?.[Symbol.asyncDispose]()
})

step('the pods wait for each other, stay alive meanwhile, and form one cluster', async () => {
  const release = kubelet.hold('shop-2')
  await type('kubectl create namespace shop')
  const installed = type(
    'helm install shop packaging/helm/allwrite -n shop --set image.repository=registry.example.com/allwrite --wait --timeout 9m',
  )
  await until(
    'shop-0 waits',
    () => /shop-0 .*a new one needs all peers: shop-2\S+ \([^,]*$/m.test(kubelet.output()),
    patiently,
  )
  const codeOf = async (path: string) => (await fetch(`http://${pod(0).host.address}:15435${path}`)).status
  assert.deepEqual(
    await Promise.all(['/machine/liveness', '/machine/readiness', '/readiness'].map(codeOf)),
    [200, 503, 503],
  )
  release()
  await installed
  assert.deepEqual(await untilSettled(3), ['m1', 'm2', 'm3'])
  assert.match(await type('kubectl -n shop exec shop-0 -- allwrite status'), /m1 +up +yes +up +shop-0\.shop-peers\./)
  await type('helm test shop -n shop')
  password = await type(`kubectl -n shop get secret shop -o 'go-template={{.data.password | base64decode}}'`)
  assert(!kubelet.output().includes(password))
  await withClient(urlOf('shop', 5432), (client) => client.query(loadTableWithoutKey))
  await withClient(urlOf('shop-pinned', 5432), (client) => client.query('delete from load'))
  await assert.rejects(
    withClient(urlOf('shop-reader', 5432), (client) => client.query('delete from load')),
    { code: '25006' },
  )
  load = startLoad([urlOf('shop', 5432)], 1)
  await assertNothingLost()
})

step(
  'if the pod with the write node and the etcd leader is deleted, the clients of other pods see no error',
  async () => {
    await type('kubectl -n shop exec shop-0 -- allwrite write-node n1')
    const others = startLoad(
      [1, 2].map((number) => urlOf(pod(number).host.address, 15_432)),
      1,
    )
    const old = pod(0)
    await type('kubectl -n shop delete pod shop-0')
    await untilReplaced([old])
    assert.deepEqual(await untilSettled(3), ['m1', 'm2', 'm3'])
    await others.stop()
    assert.equal(describeErrors(others), 'none')
    await assertNothingLost()
  },
)

step('a killed container restarts with its data', async () => {
  pod(1).container!.signal('SIGKILL')
  await until('the container restarts', () => pod(1).restarts > 0)
  assert.deepEqual(await untilSettled(3), ['m1', 'm2', 'm3'])
  await assertNothingLost()
})

step('the first pod loses its volume, and replaces its former self', async () => {
  const old = pod(0)
  await type('kubectl -n shop delete pvc data-shop-0 --wait=false')
  await type('kubectl -n shop delete pod shop-0')
  await untilReplaced([old])
  await until('the new pod is ready', () => pod(0).isReady, patiently)
  // The status omits the votes after a poll of etcd that has timed out.
  const { vote } = await until(
    'the votes are known',
    async () => {
      const newest = (await status()).machines.at(-1)
      return newest.vote !== undefined && newest
    },
    patiently,
  )
  assert.equal(vote, true, 'it is ready only with its vote')
  assert.deepEqual(await untilSettled(3), ['m2', 'm3', 'm4'])
  await assertNothingLost()
})

step('all pods get new IP addresses at once', async () => {
  const old = [...kubelet.pods.values()]
  await type('kubectl -n shop delete pods --all')
  await untilReplaced(old)
  assert.deepEqual(await untilSettled(3), ['m2', 'm3', 'm4'])
  await assertNothingLost()
})

step('the cluster scales from 3 to 5 machines and back', async () => {
  const first = [0, 1, 2].map(pod)
  await type(
    'helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set replicas=5 --wait --timeout 9m',
  )
  assert.deepEqual(await untilSettled(5), ['m2', 'm3', 'm4', 'm5', 'm6'])
  await assertNothingLost()
  await type(
    'helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set replicas=3 --wait --timeout 9m',
  )
  assert.deepEqual(await untilSettled(3), ['m2', 'm3', 'm4'])
  assert.deepEqual([0, 1, 2].map(pod), first)
  await assertNothingLost()
})

step('an upgrade replaces one pod at a time, and turns on backups that can be restored', async () => {
  await using s3 = await startS3()
  // MinIO listens on the switch's loopback interface, which the pods cannot reach.
  const port = Number(new URL(s3.env['AWS_ENDPOINT_URL']!).port)
  createServer((socket) => pipeline(socket, connect(port, '127.0.0.1'), socket, () => undefined))
    .listen(9000, switchAddress)
    .unref()
  const stringData = { ...s3.env, AWS_ENDPOINT_URL: `http://${switchAddress}:9000` }
  await plane.api('POST', '/api/v1/namespaces/shop/secrets', { metadata: { name: 's3' }, stringData })
  const machines = await untilSettled(3)
  const old = [...kubelet.pods.values()]
  let fewest = 3
  const timer = setInterval(() => {
    fewest = Math.min(fewest, [...kubelet.pods.values()].filter(isInService).length)
  }, 100)
  await type(
    'helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set backup.to=s3://backups/shop,backup.credentialsSecret=s3 --wait --timeout 9m',
  ).finally(() => clearInterval(timer))
  await untilReplaced(old)
  assert.deepEqual([await untilSettled(3), fewest], [machines, 2])
  await assertNothingLost()
  await load!.stop()
  await until('there is a base backup', async () => (await status()).backups.lastBackup !== null, patiently)
  await type('kubectl -n shop exec shop-0 -- allwrite backup verify s3://backups/shop --work /var/lib/allwrite')
  await type('kubectl -n shop exec shop-0 -- allwrite config set work_mem=16MB')
  assert.match(await type(`kubectl -n shop exec shop-1 -- allwrite psql -c 'show work_mem'`), /16MB/)
  await type('kubectl -n shop exec shop-0 -- allwrite verify --fast')
})
