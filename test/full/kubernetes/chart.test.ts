/** The Helm chart against a real API server, without running its pods. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { needsEtcd } from '#testing/etcd.ts'
import { createTestBed, enterTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import { missing } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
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
        '--set proxy.replicas=2,restore.from=s3://backups/old,restore.time=2027-01-02T09:30:00Z,backup.verifySchedule=@daily',
        '--set networkPolicy.clients[0].podSelector.matchLabels.app=web,networkPolicy.peers[0].ipBlock.cidr=192.0.2.0/24',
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

test('the disruption budgets allow the eviction of one machine and one proxy at a time', { skip }, async () => {
  const evict = (name: string) =>
    plane.api('POST', `/api/v1/namespaces/shop/pods/${name}/eviction`, {
      apiVersion: 'policy/v1',
      kind: 'Eviction',
      metadata: { name },
    })
  await untilSucceeds('the first eviction is allowed', () => evict('shop-0'), { everyMs: 500 })
  await assert.rejects(evict('shop-1'), /disruption budget/)
  const [one, other] = (await get('pods?labelSelector=app.kubernetes.io/component=proxy')).items
  await untilSucceeds('a proxy can be evicted', () => evict(one.metadata.name), { everyMs: 500 })
  await assert.rejects(evict(other.metadata.name), /disruption budget/)
})

test(
  'scaling restarts no pod, and neither an upgrade nor a new installation changes the secrets',
  { skip },
  async () => {
    const { data } = await get('secrets/shop')
    await plane.sh('helm uninstall shop -n shop --cascade foreground --wait')
    await plane.sh(upgrade(''))
    await makeReady(3)
    const firstPods = async () => (await get('pods')).items.slice(0, 3).map(({ metadata }: ApiObject) => metadata.uid)
    const before = await firstPods()
    await plane.sh(upgrade('--set replicas=7'))
    await makeReady(7)
    assert.deepEqual([await firstPods(), (await get('secrets/shop')).data], [before, data])
  },
)

test('a scale-down below three replicas is rejected', { skip }, async () => {
  await assertRejected('--set replicas=2', /from 7 to 2 replicas: below three/)
})

test('the memory limit follows the request, unless it is set', { skip }, async () => {
  const limitsWith = async (values: string) => {
    await plane.sh(upgrade(`--set resources.requests.memory=16Gi,${values}`))
    return (await get('statefulsets/shop', 'apis/apps/v1')).spec.template.spec.containers[0].resources.limits
  }
  assert.deepEqual(await limitsWith('resources.limits.cpu=4'), { cpu: '4', memory: '16Gi' })
  assert.deepEqual(await limitsWith('resources.limits.memory=20Gi'), { memory: '20Gi' })
})

test('a misspelled or conflicting value is rejected', { skip }, async () => {
  await assertRejected('--set replica=5', /replica/)
  await assertRejected('--set options.base-port=5432', /base-port/)
  await assertRejected('--set backup.to=/mnt/backups', /backup/)
  await assertRejected('--set restore.time=yesterday', /needs restore.from/)
  await assertRejected('--set image.repository=', /set image\.repository/)
})
