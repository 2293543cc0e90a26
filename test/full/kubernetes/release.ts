/**
 * The set-up of the tests that run pods. A real control plane turns the chart into pods, and kubelet.ts runs them from the built image.
 * The tests of one file share the release "shop".
 */
import assert from 'node:assert/strict'
import { connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { lostRows, startLoad, type Load } from '#testing/load.ts'
import { installS3, startS3, type TestS3 } from '#testing/s3.ts'
import { loadTableWithoutKey } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import { missing } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { buildImage } from '../image.ts'
import { installKubernetes, startControlPlane, type ApiObject, type ControlPlane } from './control-plane.ts'
import { startKubelet, type Kubelet, type RunningPod } from './kubelet.ts'
import { hasLabels } from './network-policy.ts'

const skip = needsCluster || needsTestBed || needsEtcd || missing('micromamba')
if (skip === false) {
  await installKubernetes()
  await installS3()
  process.env['ALLWRITE_TEST_IMAGE'] ??= JSON.stringify(buildImage())
}
enterTestBed()

export const patiently = { msMax: 400_000, everyMs: 1_000 }
/** At full speed, a writer would take the CPU that starting pods need. */
const pauseMs = 200
export let plane: ControlPlane
export let kubelet: Kubelet
let s3: TestS3 | undefined
let password = ''
let load: Load | undefined
/** The rows of the loads that have been stopped. */
let earlier: Load['acknowledged'] = []

export const pod = (number: number): RunningPod =>
  kubelet.pods.get(`shop-${number}`) ?? assert.fail(`no pod shop-${number}`)
export const podsOf = (component: string): readonly RunningPod[] =>
  [...kubelet.pods.values()].filter((one) => hasLabels(one, { 'app.kubernetes.io/component': component }))
export const urlOf = (host: string, port: number): string =>
  `postgresql://postgres:${password}@${host}:${port}/postgres`

/** Runs a command of the manual. `kubectl exec` needs a real kubelet, so the test enters the container itself. */
export const type = async (command: string): Promise<string> => {
  const [, number, line] = /^kubectl -n shop exec shop-(\d) -- (.*)$/.exec(command) ?? []
  if (line === undefined) return plane.sh(command)
  const { code, stdout, stderr } = await pod(Number(number)).container!.exec(['sh', '-c', line])
  assert.equal(code, 0, `${command}\n${stdout}${stderr}`)
  return stdout + stderr
}

export const status = async (number = 0): Promise<ApiObject> =>
  (await fetch(`http://${pod(number).host.address}:15435/status`)).json()

/** Waits until all pods are ready, and the cluster has exactly these machines with a vote each. */
export const untilSettled = (count: number): Promise<readonly string[]> =>
  untilSucceeds(
    `the cluster has ${count} machines`,
    async () => {
      const pods = podsOf('machine')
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

export const assertNothingLost = async (): Promise<void> => {
  const { length } = load!.acknowledged
  await until('writes continue', () => load!.acknowledged.length > length, patiently)
  const soFar = { ...load!, acknowledged: [...earlier, ...load!.acknowledged] }
  for (const { host } of podsOf('machine'))
    await withClient(urlOf(host.address, 15_432), async (client) => {
      await client.query(`set allwrite.consistency = 'cluster'`)
      assert.deepEqual(await lostRows(soFar, client), [])
      assert.deepEqual((await client.query('select id from load group by id having count(*) > 1')).rows, [])
    })
  assert.deepEqual(kubelet.problems, [])
}

export const untilReplaced = (old: readonly RunningPod[]): Promise<boolean> =>
  until(
    'the pods are replaced',
    () => old.every((one) => ![one, undefined].includes(kubelet.pods.get(one.name))),
    patiently,
  )

let hasFailed = false
export const step = (name: string, body: () => Promise<void>): void =>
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
  const { hosts } = createTestBed(50)
  plane = await startControlPlane(switchAddress)
  kubelet = startKubelet(plane, 'shop', JSON.parse(process.env['ALLWRITE_TEST_IMAGE']!), hosts)
})
after(async () => {
  await load?.stop()
  await kubelet?.[Symbol.asyncDispose]()
  await s3?.[Symbol.asyncDispose]()
  await plane?.[Symbol.asyncDispose]()
})

/** Starts the load of {@link assertNothingLost} on the cluster service. */
export const startWriting = async (): Promise<void> => {
  password = atob((await plane.api('GET', '/api/v1/namespaces/shop/secrets/shop')).data.password)
  await withClient(urlOf('shop', 5432), (client) => client.query(loadTableWithoutKey))
  load = startLoad([urlOf('shop', 5432)], 1, pauseMs)
}

/** Installs the release and starts the load, unless an earlier test has done so. A test that calls this can run on its own. */
export const provideRelease = async (flags = ''): Promise<void> => {
  if (load !== undefined) return
  await type(
    `helm install shop packaging/helm/allwrite -n shop --create-namespace --set image.repository=registry.example.com/allwrite --wait --timeout 9m ${flags}`,
  )
  await untilSettled(3)
  await startWriting()
}

export const upgrade = (values: string): Promise<string> =>
  type(`helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set ${values}`)

/** Waits until a pod prints a matching line. */
export const untilPrinted = (pattern: RegExp): Promise<boolean> => {
  const from = kubelet.output().length
  return until(`a pod prints ${pattern}`, () => pattern.test(kubelet.output().slice(from)), patiently)
}

/** Starts an S3 service, and stores its credentials in the Secret "s3". */
export const provideS3 = async (): Promise<void> => {
  if (s3 !== undefined) return
  s3 = await startS3()
  await type('kubectl create namespace shop')
  // MinIO listens on the switch's loopback interface, which the pods cannot reach.
  const port = Number(new URL(s3.env['AWS_ENDPOINT_URL']!).port)
  createServer((socket) => pipeline(socket, connect(port, '127.0.0.1'), socket, () => undefined))
    .listen(9000, switchAddress)
    .unref()
  const stringData = { ...s3.env, AWS_ENDPOINT_URL: `http://${switchAddress}:9000` }
  await plane.api('POST', '/api/v1/namespaces/shop/secrets', { metadata: { name: 's3' }, stringData })
}

/** Suspends the load during an operation that may lose the latest commits. */
export const withoutWrites = async (body: () => Promise<void>): Promise<void> => {
  await load!.stop()
  earlier = [...earlier, ...load!.acknowledged]
  await body()
  load = startLoad(load!.urls, 1, pauseMs)
}
