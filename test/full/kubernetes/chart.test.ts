/** The Helm chart against a real API server, without running its pods. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { needsEtcd } from '#testing/etcd.ts'
import { createTestBed, enterTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import { missing } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { installKubernetes, startControlPlane, type ApiObject, type ControlPlane } from './control-plane.ts'

const skip = needsTestBed || needsEtcd || missing('micromamba')
if (skip === false) await installKubernetes()
enterTestBed()

let plane: ControlPlane
const upgrade = (values: string): string =>
  `helm upgrade --install shop packaging/helm/allwrite -n shop --set image.repository=example.com/allwrite ${values}`
const get = (path: string, group = 'api/v1'): Promise<ApiObject> =>
  plane.api('GET', `/${group}/namespaces/shop/${path}`)

const assertRejected = async (values: string, message: RegExp): Promise<void> => {
  const { code, stderr } = await plane.attempt(upgrade(values))
  assert.notEqual(code, 0, values)
  assert.match(stderr, message)
}

/** Reports the pods as ready, until the StatefulSet has `count` of them at its current revision. */
const makeReady = (count: number): Promise<boolean> =>
  until(
    `${count} pods are ready`,
    async () => {
      const status = { phase: 'Running', conditions: [{ type: 'Ready', status: 'True' }] }
      for (const { metadata } of (await get('pods')).items)
        await plane.api('PATCH', `/api/v1/namespaces/shop/pods/${metadata.name}/status`, { status })
      const set = await get('statefulsets/shop', 'apis/apps/v1')
      const { replicas, readyReplicas, updatedReplicas, observedGeneration } = set.status
      const counts = [replicas, readyReplicas, updatedReplicas]
      return observedGeneration === set.metadata.generation && counts.every((one) => one === count)
    },
    { msMax: 120_000, everyMs: 500 },
  )

before(async () => {
  if (skip !== false) return
  createTestBed(0)
  plane = await startControlPlane(switchAddress)
  await plane.sh('kubectl create namespace shop')
  const level = 'pod-security.kubernetes.io'
  await plane.sh(`kubectl label namespace shop ${level}/enforce=restricted ${level}/warn=restricted`)
})
after(() => plane?.[Symbol.asyncDispose]())

test('with every feature enabled, the API server accepts the chart and its pods as restricted', { skip }, async () => {
  for (const kind of ['PodMonitor', 'PrometheusRule']) {
    const [group, plural] = ['monitoring.coreos.com', `${kind.toLowerCase()}s`]
    const schema = { openAPIV3Schema: { type: 'object', 'x-kubernetes-preserve-unknown-fields': true } }
    await plane.api('POST', '/apis/apiextensions.k8s.io/v1/customresourcedefinitions', {
      metadata: { name: `${plural}.${group}` },
      spec: {
        group,
        scope: 'Namespaced',
        names: { kind, plural },
        versions: [{ name: 'v1', served: true, storage: true, schema }],
      },
    })
  }
  await plane.sh('kubectl wait --for=condition=established customresourcedefinitions --all')
  await plane.sh(
    upgrade(
      [
        '--set tls.secretName=certificate,backup.to=s3://backups/shop,backup.credentialsSecret=s3,backup.encryptionSecret=key',
        '--set options.backtrack-window=24h,env[0].name=TZ,env[0].value=UTC,nodeSelector.disk=ssd,podAnnotations.team=shop',
        '--set enabled=true --set-json image.tag=20261230',
        '--set prometheus.enabled=true,prometheus.labels.release=prometheus',
        '--set-file prometheus.rules=monitoring/prometheus-rules.yml',
      ].join(' '),
    ),
  )
  await makeReady(3)
  assert.match((await get('pods/shop-0')).spec.containers[0].image, /:20261230$/)
  const rule = await get('prometheusrules/shop', 'apis/monitoring.coreos.com/v1')
  assert.equal(rule.metadata.labels.release, 'prometheus')
  assert.match(rule.spec.groups[0].rules[0].annotations.summary, /\{\{ \$labels\.instance \}\}/)
})

test('the disruption budget allows one eviction at a time', { skip }, async () => {
  const evict = (name: string) =>
    plane.api('POST', `/api/v1/namespaces/shop/pods/${name}/eviction`, {
      apiVersion: 'policy/v1',
      kind: 'Eviction',
      metadata: { name },
    })
  await until('the first eviction is allowed', () => evict('shop-0'), { everyMs: 500 })
  await assert.rejects(evict('shop-1'), /disruption budget/)
})

test(
  'scaling restarts no pod, and neither an upgrade nor a new installation changes the secrets',
  { skip },
  async () => {
    const { data } = await get('secrets/shop')
    await plane.sh('helm uninstall shop -n shop')
    await plane.sh('kubectl -n shop delete pods --all')
    await plane.sh(upgrade(''))
    await makeReady(3)
    const firstPods = async () => (await get('pods')).items.slice(0, 3).map(({ metadata }: ApiObject) => metadata.uid)
    const before = await firstPods()
    await plane.sh(upgrade('--set replicas=7'))
    await makeReady(7)
    assert.deepEqual([await firstPods(), (await get('secrets/shop')).data], [before, data])
  },
)

test('an upgrade that could stop a majority of the voting members is rejected', { skip }, async () => {
  await assertRejected('--set replicas=3', /from 7 to 3 replicas.*minimum for this step is 5/)
  await assertRejected('--set replicas=5,image.tag=next', /change only replicas first/)
  const status = { conditions: [{ type: 'Ready', status: 'False' }] }
  await plane.api('PATCH', '/api/v1/namespaces/shop/pods/shop-1/status', { status })
  await until(
    'one pod is not ready',
    async () => (await get('statefulsets/shop', 'apis/apps/v1')).status.readyReplicas === 6,
  )
  await assertRejected('--set replicas=5', /while a pod is not ready/)
  await makeReady(7)
  for (const replicas of [5, 3]) {
    await plane.sh(upgrade(`--set replicas=${replicas}`))
    await makeReady(replicas)
  }
  await assertRejected('--set replicas=2', /minimum for this step is 3/)
})

test('a misspelled or conflicting value is rejected', { skip }, async () => {
  await assertRejected('--set replica=5', /replica/)
  await assertRejected('--set options.base-port=5432', /base-port/)
  await assertRejected('--set backup.to=/mnt/backups', /backup/)
  await assertRejected('--set image.repository=', /set image\.repository/)
})
