/**
 * Stands in for the scheduler, the kubelet, DNS, the network plugin and kube-proxy of one namespace. It runs each pod that the API server has, with its
 * probes and hooks, and reports the pod's status. Every new pod gets an IP address that no pod has had.
 */
import { execFileSync } from 'node:child_process'
import { chmodSync, existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Server } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { setTimeout as delay } from 'node:timers/promises'
import { switchAddress, type Host } from '#testing/test-bed/network-namespaces.ts'
import type { Image } from '../image.ts'
import { startContainer, type Container } from './container.ts'
import type { ApiObject, ControlPlane } from './control-plane.ts'
import { enforcePolicies, hasLabels } from './network-policy.ts'
import { environmentOf, prepareVolumes, updateFiles, type Get } from './volumes.ts'

export interface RunningPod {
  readonly name: string
  readonly host: Host
  /** The object, as last read. */
  object: ApiObject
  container: Container | undefined
  isReady: boolean
  hasBeenReady: boolean
  restarts: number
}

export interface Kubelet extends AsyncDisposable {
  /** By name. */
  readonly pods: ReadonlyMap<string, RunningPod>
  /** The output of all containers, with the pod's name on each line. */
  readonly output: () => string
  /** The pods whose liveness probe has reached its failure threshold, and errors of the kubelet itself. */
  readonly problems: readonly string[]
  /** Keeps a pod from starting until the returned function is called, as if no Kubernetes node had room for it. */
  hold(name: string): () => void
}

const everyMs = 1_000

const portOf = ({ object }: RunningPod, port: string | number): number =>
  object.spec.containers[0].ports?.find(({ name }: ApiObject) => name === port)?.containerPort ?? port

const passes = (pod: RunningPod, { httpGet, timeoutSeconds }: ApiObject): Promise<boolean> =>
  fetch(`http://${pod.host.address}:${portOf(pod, httpGet.port)}${httpGet.path}`, {
    signal: AbortSignal.timeout(timeoutSeconds * 1_000),
  }).then(
    async (response) => (await response.text(), response.ok),
    () => false,
  )

/** Returns the lines of /etc/hosts for an EndpointSlice of a headless service. */
const recordsOf = ({ metadata, endpoints }: ApiObject, domain: string): readonly string[] => {
  const service = `${metadata.labels['kubernetes.io/service-name']}.${domain}`
  return (endpoints ?? [])
    .filter(({ conditions }: ApiObject) => conditions.ready)
    .map(
      ({ addresses, hostname }: ApiObject) =>
        `${addresses[0]} ${hostname}.${service} ${hostname}.${service}. ${service}.`,
    )
}

export const startKubelet = (
  { api }: ControlPlane,
  namespace: string,
  image: Image,
  hosts: readonly Host[],
): Kubelet => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-kubelet-'))
  chmodSync(dir, 0o755)
  const base = `/api/v1/namespaces/${namespace}`
  const get: Get = (resource, name) => api('GET', `${base}/${resource}/${name}`)
  const [pods, seen, held] = [new Map<string, RunningPod>(), new Set<string>(), new Set<string>()]
  const services = new Map<string, { readonly address: string; readonly server: Server }>()
  const [problems, unusedHosts, stopping] = [[] as string[], [...hosts], new AbortController()]
  const selectors = new Map<string, object>()
  let output = ''

  /** The pods that the EndpointSlice controller publishes for headless services. */
  let published: readonly string[] = []
  const domain = `${namespace}.svc.cluster.local`
  const hostsFileOf = ({ host }: RunningPod): string => join(dir, `hosts-${host.number}`)
  const updateDns = (): void => {
    const lines = [
      '127.0.0.1 localhost',
      ...published,
      ...[...services].map(([name, { address }]) => `${address} ${name}.${domain} ${name}`),
    ]
    // The file is mounted, so it must be overwritten in place, and must never be empty.
    const write = (path: string, own = ''): void =>
      writeFileSync(path, [own, ...lines].join('\n').padEnd(4_096, '\n'), { flag: existsSync(path) ? 'r+' : 'w' })
    write(join(dir, 'hosts'))
    for (const pod of pods.values())
      write(hostsFileOf(pod), `${pod.host.address} ${pod.name}.${pod.object.spec.subdomain}.${domain}`)
  }
  writeFileSync(join(dir, 'nsswitch.conf'), 'hosts: files\n')
  updateDns()
  // The test bed has its own mount namespace, so this machine's files are unaffected.
  for (const name of ['hosts', 'nsswitch.conf']) execFileSync('mount', ['--bind', join(dir, name), `/etc/${name}`])

  const serve = ({ metadata, spec }: ApiObject): void => {
    const address = switchAddress.replace(/\d+$/, String(200 + services.size))
    execFileSync('ip', ['address', 'add', `${address}/24`, 'dev', 'switch'])
    let turn = 0
    const server = createServer((socket) => {
      const selector = selectors.get(metadata.name)!
      const ready = [...pods.values()].filter((one) => one.isReady && !isDeleted(one) && hasLabels(one, selector))
      const pod = ready[turn++ % ready.length]
      if (pod === undefined) socket.destroy()
      else pipeline(socket, connect(portOf(pod, spec.ports[0].targetPort), pod.host.address), socket, () => undefined)
    })
    services.set(metadata.name, { address, server: server.listen(spec.ports[0].port, address).unref() })
    updateDns()
  }

  const report = (pod: RunningPod, phase: string): Promise<void> =>
    api('PATCH', `${base}/pods/${pod.name}/status`, {
      status: {
        phase,
        podIP: pod.host.address,
        conditions: [{ type: 'Ready', status: pod.isReady ? 'True' : 'False', lastTransitionTime: new Date() }],
      },
    })

  /** Calls `onChange` when a probe has passed, or has reached its failure threshold. */
  const probe = async (
    pod: RunningPod,
    spec: ApiObject,
    ended: AbortSignal,
    onChange: (isWell: boolean) => unknown,
  ) => {
    for (
      let failures = 0;
      spec !== undefined && !ended.aborted;
      await delay(spec.periodSeconds * 1_000, 0, { ref: false })
    ) {
      failures = (await passes(pod, spec)) ? 0 : failures + 1
      if (!ended.aborted && (failures === 0 || failures === spec.failureThreshold)) await onChange(failures === 0)
    }
  }

  const isDeleted = ({ object }: RunningPod): boolean => object.metadata.deletionTimestamp !== undefined

  /** Runs the container until it exits, and returns its exit code. */
  const runContainer = async (pod: RunningPod, volumes: ReadonlyMap<string, string>): Promise<number | null> => {
    const { spec } = pod.object
    const { readinessProbe, livenessProbe, lifecycle } = spec.containers[0]
    const print = (text: string) => (output += text.replaceAll(/^(?=.)/gm, `${new Date().toISOString()} ${pod.name} `))
    const env = await environmentOf(get, pod.object)
    const hostsFile = hostsFileOf(pod)
    const container = (pod.container = startContainer({ image, host: pod.host, spec, env, volumes, hostsFile, print }))
    const ended = new AbortController()
    void container.exited.then(() => ended.abort())
    const setReady = async (isReady: boolean): Promise<void> => {
      if (isReady === pod.isReady) return
      pod.isReady = isReady
      pod.hasBeenReady ||= isReady
      await report(pod, 'Running')
    }
    await report(pod, 'Running')
    if (readinessProbe === undefined) await setReady(true)
    const probes = [
      probe(pod, readinessProbe, ended.signal, setReady),
      probe(
        pod,
        livenessProbe,
        ended.signal,
        (isWell) => isWell || isDeleted(pod) || problems.push(`${pod.name} is not alive`),
      ),
    ]
    for (const one of probes) one.catch((error: unknown) => stopping.signal.aborted || problems.push(String(error)))
    while (!ended.signal.aborted && !isDeleted(pod))
      await Promise.all([updateFiles(get, dir, pod.object), delay(2_000)])
    if (!ended.signal.aborted) {
      const timer = setTimeout(() => {
        problems.push(`${pod.name} did not stop within its grace period`)
        container.signal('SIGKILL')
      }, spec.terminationGracePeriodSeconds * 1_000).unref()
      const hook = lifecycle && (await container.exec(lifecycle.preStop.exec.command))
      if (hook && hook.code !== 0) print(`error in the preStop hook (${hook.code}): ${hook.stderr}\n`)
      container.signal('SIGTERM')
      await container.exited.finally(() => clearTimeout(timer))
    }
    await setReady(false)
    return container.exited
  }

  const runPod = async (object: ApiObject): Promise<void> => {
    const { name } = object.metadata
    const pod: RunningPod = {
      name,
      host: unusedHosts.shift()!,
      object,
      container: undefined,
      isReady: false,
      hasBeenReady: false,
      restarts: 0,
    }
    pods.set(name, pod)
    // The API server deletes a pod without a node at once, without a grace period.
    await api('POST', `${base}/pods/${name}/binding`, { metadata: { name }, target: { name: 'test' } })
    updateDns()
    const volumes = await prepareVolumes(get, dir, object)
    for (; volumes !== undefined && !isDeleted(pod); pod.restarts++, await delay(1_000)) {
      const code = await runContainer(pod, volumes)
      if (object.spec.restartPolicy !== 'Never') continue
      pods.delete(name)
      return report(pod, code === 0 ? 'Succeeded' : 'Failed')
    }
    pods.delete(name)
    updateDns()
    await api('DELETE', `${base}/pods/${name}`, { gracePeriodSeconds: 0 })
  }

  const sync = async (): Promise<void> => {
    for (const service of (await api('GET', `${base}/services`)).items) {
      selectors.set(service.metadata.name, service.spec.selector)
      if (service.spec.clusterIP !== 'None' && !services.has(service.metadata.name)) serve(service)
    }
    const list = async (group: string, resource: string): Promise<readonly ApiObject[]> =>
      (await api('GET', `/apis/${group}.k8s.io/v1/namespaces/${namespace}/${resource}`)).items
    enforcePolicies(await list('networking', 'networkpolicies'), [...pods.values()])
    const slices = await list('discovery', 'endpointslices?labelSelector=service.kubernetes.io/headless')
    published = slices.flatMap((slice) => recordsOf(slice, domain))
    updateDns()
    for (const object of (await api('GET', `${base}/pods`)).items) {
      const { name, uid } = object.metadata
      const running = pods.get(name)
      if (running?.object.metadata.uid === uid) running!.object = object
      if (seen.has(uid) || held.has(name)) continue
      seen.add(uid)
      runPod(object).catch((error: unknown) => stopping.signal.aborted || problems.push(`${name}: ${String(error)}`))
    }
  }
  const syncing = (async () => {
    while (!stopping.signal.aborted) await Promise.all([sync(), delay(everyMs)])
  })()

  return {
    pods,
    problems,
    output: () => output,
    hold: (name) => (held.add(name), () => void held.delete(name)),
    async [Symbol.asyncDispose]() {
      stopping.abort()
      await syncing
      for (const pod of pods.values()) {
        pod.object.metadata.deletionTimestamp = 'now'
        pod.container?.signal('SIGKILL')
        await pod.container?.exited
      }
      rmSync(dir, { recursive: true, force: true, maxRetries: 5 })
    },
  }
}
