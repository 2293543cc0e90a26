/** A real Kubernetes control plane on loopback, from conda-forge: the API server and the controllers that the chart needs, without a scheduler. */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { generateKeyPairSync, randomUUID } from 'node:crypto'
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { Agent, request } from 'node:https'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { text } from 'node:stream/consumers'
import { startEtcd } from '#testing/etcd.ts'
import { freePorts } from '#testing/ports.ts'
import { provideFromCondaForge, run, type ToolResult } from '#testing/tools.ts'
import { untilSucceeds } from '#testing/wait.ts'
import { root } from '../../system/installed.ts'

const packages = [
  { name: 'kubernetes-server', version: '1.34.3', program: 'kube-apiserver' },
  { name: 'kubernetes-client', version: '1.34.3', program: 'kubectl' },
  { name: 'kubernetes-helm', version: '4.2.0', program: 'helm' },
].map((one) => ({ ...one, title: one.name, verify: async () => undefined }))

const controllers = [
  'statefulset',
  'deployment',
  'replicaset',
  'job',
  'ephemeral-volume',
  'serviceaccount',
  'disruption',
  'pvc-protection',
  'garbagecollector',
  'endpointslice',
]

/** Installs the programs, and adds them to PATH. Call it before entering the test bed, which has no route to a registry. */
export const installKubernetes = async (): Promise<void> => {
  for (const one of packages)
    process.env['PATH'] = [await provideFromCondaForge(one), process.env['PATH']].join(delimiter)
}

/** An object of the Kubernetes API, or a part of one. The API server has validated it. */
// oxlint-disable-next-line typescript/no-explicit-any
export type ApiObject = any

export interface ControlPlane extends AsyncDisposable {
  /** Sends a request to the API server. Returns undefined if the object does not exist. */
  readonly api: (method: string, path: string, body?: object) => Promise<ApiObject>
  /** Runs a shell command in the checkout, with helm and kubectl configured. */
  readonly attempt: (command: string) => Promise<ToolResult>
  /** Like `attempt`, but the command must succeed. Returns its output. */
  readonly sh: (command: string) => Promise<string>
}

/** @param advertised an address of this machine other than loopback, which the API server requires but does not listen on */
export const startControlPlane = async (advertised: string): Promise<ControlPlane> => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-kubernetes-'))
  const path = (name: string): string => join(dir, name)
  const etcd = await startEtcd({ members: 1 })
  const [port, token] = [await freePorts(1), randomUUID()]
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  writeFileSync(path('accounts.key'), privateKey.export({ type: 'sec1', format: 'pem' }))
  writeFileSync(path('tokens.csv'), `${token},admin,admin,system:masters\n`)
  const config = {
    apiVersion: 'v1',
    kind: 'Config',
    clusters: [
      {
        name: 'test',
        cluster: { server: `https://127.0.0.1:${port}`, 'certificate-authority': path('apiserver.crt') },
      },
    ],
    users: [{ name: 'test', user: { token } }],
    contexts: [{ name: 'test', context: { cluster: 'test', user: 'test' } }],
    'current-context': 'test',
  }
  writeFileSync(path('kubeconfig'), JSON.stringify(config), { mode: 0o600 })

  const children: ChildProcess[] = []
  const start = (program: string, flags: Readonly<Record<string, string | number | boolean>>): void => {
    const log = openSync(path(`${program}.log`), 'a')
    const args = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`)
    children.push(spawn(program, args, { stdio: ['ignore', log, log], detached: true }))
  }
  let agent: Agent | undefined
  const api: ControlPlane['api'] = (method, target, body) =>
    new Promise((resolve, reject) => {
      // The server closes idle connections after 90 s, which can coincide with a request.
      agent ??= new Agent({ keepAlive: true, timeout: 30_000, ca: readFileSync(path('apiserver.crt')) })
      const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json'
      const headers = { authorization: `Bearer ${token}`, 'content-type': type }
      const sent = request({ host: '127.0.0.1', port, method, path: target, headers, agent }, (response) => {
        const parse = (answer: string): unknown => {
          if (response.statusCode === 404) return undefined
          assert(response.statusCode! < 300, `${method} ${target}: ${answer}`)
          return answer.startsWith('{') ? JSON.parse(answer) : answer
        }
        text(response).then(parse).then(resolve, reject)
      })
      const payload = body === undefined ? '' : JSON.stringify(body)
      sent.setHeader('content-length', Buffer.byteLength(payload)).on('error', reject).end(payload)
    })

  start('kube-apiserver', {
    'etcd-servers': etcd.url.replace('etcd:', 'http:'),
    'bind-address': '127.0.0.1',
    'advertise-address': advertised,
    'secure-port': port,
    'cert-dir': dir,
    'token-auth-file': path('tokens.csv'),
    'service-cluster-ip-range': '10.96.0.0/24',
    'service-account-issuer': 'test',
    'service-account-key-file': path('accounts.key'),
    'service-account-signing-key-file': path('accounts.key'),
  })
  await untilSucceeds('the API server is ready', () => api('GET', '/readyz'), { msMax: 180_000, everyMs: 500 }).catch(
    (error: unknown) =>
      assert.fail(`${String(error)}\n${readFileSync(path('kube-apiserver.log'), 'utf8').slice(-3000)}`),
  )
  await api('POST', '/api/v1/nodes', { metadata: { name: 'test' } })
  start('kube-controller-manager', {
    kubeconfig: path('kubeconfig'),
    controllers: controllers.join(),
    'leader-elect': false,
    'secure-port': 0,
  })

  const env = { KUBECONFIG: path('kubeconfig'), HOME: dir }
  const attempt: ControlPlane['attempt'] = (command) => run('sh', ['-c', command], { cwd: root, env, msMax: 560_000 })
  return {
    api,
    attempt,
    async sh(command) {
      const { code, stdout, stderr } = await attempt(command)
      assert.equal(code, 0, `${command}\n${stdout}${stderr}`)
      assert.doesNotMatch(stderr, /warning/i, command)
      return stdout
    },
    async [Symbol.asyncDispose]() {
      for (const child of children) child.kill('SIGKILL')
      agent?.destroy()
      await etcd[Symbol.asyncDispose]()
      rmSync(dir, { recursive: true, force: true, maxRetries: 5 })
    },
  }
}
