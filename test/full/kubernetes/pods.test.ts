/** Follows docs/kubernetes.md under a write load: installation, failures of pods, and scaling. Each test can run on its own. */
// test:release only: Kubernetes rollouts
import assert from 'node:assert/strict'
import { withClient } from '#testing/client.ts'
import { describeErrors, startLoad } from '#testing/load.ts'
import { until } from '#testing/wait.ts'
import {
  assertNothingLost,
  kubelet,
  patiently,
  plane,
  pod,
  provideRelease,
  startWriting,
  status,
  step,
  type,
  untilReplaced,
  untilSettled,
  urlOf,
} from './release.ts'

/** At full speed, the writers would take the CPU that a starting pod needs. */
const pauseMs = 20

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
  assert.match(
    await type('kubectl -n shop exec shop-0 -- allwrite status'),
    /m1 +up +yes +up +complete +shop-0\.shop-peers\./,
  )
  await type('helm test shop -n shop')
  const password = await type(`kubectl -n shop get secret shop -o 'go-template={{.data.password | base64decode}}'`)
  assert(!kubelet.output().includes(password))
  await startWriting()
  await withClient(urlOf('shop-pinned', 5432), (client) => client.query('create table pinned ()'))
  await assert.rejects(
    withClient(urlOf('shop-reader', 5432), (client) => client.query('delete from load')),
    { code: '25006' },
  )
  await assertNothingLost()
})

step(
  'if the pod with the write node and the etcd leader is deleted, the clients of other pods see no error',
  async () => {
    await provideRelease()
    await type('kubectl -n shop exec shop-0 -- allwrite write-node n1')
    const others = startLoad(
      [1, 2].map((number) => urlOf(pod(number).host.address, 15_432)),
      1,
      pauseMs,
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
  await provideRelease()
  pod(1).container!.signal('SIGKILL')
  await until('the container restarts', () => pod(1).restarts > 0)
  assert.deepEqual(await untilSettled(3), ['m1', 'm2', 'm3'])
  await assertNothingLost()
})

step('the first pod loses its volume, and replaces its former self', async () => {
  await provideRelease()
  const old = pod(0)
  await type('kubectl -n shop delete pvc data-shop-0 --wait=false')
  await type('kubectl -n shop delete pod shop-0')
  await untilReplaced([old])
  await until('the new pod is ready', () => pod(0).isReady, patiently)
  // The status omits the votes after a poll of etcd that has timed out.
  const { vote } = await until(
    'the votes are known',
    async (): Promise<false | { vote: unknown }> => {
      const newest = (await status()).machines.at(-1)
      return newest.vote !== undefined && newest
    },
    patiently,
  )
  assert.equal(vote, true, 'it is ready only with its vote')
  assert.deepEqual(await untilSettled(3), ['m2', 'm3', 'm4'])
  await assertNothingLost()
})

step(
  'an uninstallation stops all pods, and a new installation starts the same cluster at new IP addresses',
  async () => {
    await provideRelease()
    const machines = await untilSettled(3)
    await type('helm uninstall shop -n shop')
    await until('all pods have stopped', () => kubelet.pods.size === 0, patiently)
    await type('helm install shop packaging/helm/allwrite -n shop --set image.repository=registry.example.com/allwrite')
    assert.deepEqual(await untilSettled(3), machines)
    await assertNothingLost()
  },
)

step('the cluster scales from 3 to 5 machines and back', async () => {
  await provideRelease()
  const machines = await untilSettled(3)
  const first = [0, 1, 2].map(pod)
  await type(
    'helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set replicas=5 --wait --timeout 9m',
  )
  assert.deepEqual((await untilSettled(5)).slice(0, 3), machines)
  await assertNothingLost()
  await type(
    'helm upgrade shop packaging/helm/allwrite -n shop --reset-then-reuse-values --set replicas=3 --wait --timeout 9m',
  )
  assert.deepEqual(await untilSettled(3), machines)
  assert.deepEqual([0, 1, 2].map(pod), first)
  await assertNothingLost()
})

step('shared_buffers follows the memory limit, and a setting reaches all pods', async () => {
  await provideRelease()
  assert.match(await type(`kubectl -n shop exec shop-1 -- allwrite psql -c 'show shared_buffers'`), / 1GB/)
  await type('kubectl -n shop exec shop-0 -- allwrite config set work_mem=16MB')
  assert.match(await type(`kubectl -n shop exec shop-1 -- allwrite psql -c 'show work_mem'`), /16MB/)
  await type('kubectl -n shop exec shop-0 -- allwrite verify --fast')
})

step('the network policy closes etcd and the link to other hosts', async () => {
  await provideRelease()
  const tryPort = async (port: number) =>
    (await plane.attempt(`timeout 5 bash -c ': < /dev/tcp/${pod(0).host.address}/${port}'`)).code
  assert.deepEqual(await Promise.all([15_432, 15_439, 15_440, 15_441].map(tryPort)), [0, 124, 124, 124])
})
