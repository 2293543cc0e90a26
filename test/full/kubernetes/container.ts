/**
 * Runs the container of a pod specification without a container engine: on a test bed host, in its own PID, IPC and mount namespaces,
 * as the specified user, with the specified volumes and an otherwise read-only file system. It applies no seccomp profile. The
 * container sees its memory limit in the cgroup files, but nothing enforces it.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import type { Host } from '#testing/test-bed/network-namespaces.ts'
import { run, type ToolResult } from '#testing/tools.ts'
import type { Image } from '../image.ts'
import type { ApiObject } from './control-plane.ts'

export interface Container {
  /** Resolves with the exit code, or null after a signal. */
  readonly exited: Promise<number | null>
  exec(command: readonly string[]): Promise<ToolResult>
  /** Sends a signal to PID 1. SIGKILL ends all processes. */
  signal(name: 'SIGTERM' | 'SIGKILL'): void
}

export interface ContainerOptions {
  readonly image: Image
  readonly host: Host
  readonly spec: ApiObject
  readonly env: Readonly<Record<string, string>>
  /** The directory of each volume, by name. */
  readonly volumes: ReadonlyMap<string, string>
  readonly hostsFile: string
  readonly print: (text: string) => void
}

/** Writes the files of cgroup v1 and v2 to a private tmpfs. */
const cgroupCommands = (limit: string | undefined): readonly string[] =>
  limit === undefined
    ? []
    : [
        'mount -t tmpfs -o mode=755 none /sys/fs/cgroup',
        'mkdir /sys/fs/cgroup/memory',
        ...['memory.max', 'memory.high', 'memory/memory.limit_in_bytes', 'memory/memory.soft_limit_in_bytes'].map(
          (file) => `numfmt --from=auto ${limit} > /sys/fs/cgroup/${file}`,
        ),
      ]

const mountCommands = ({ image, spec, volumes, hostsFile }: ContainerOptions): readonly string[] => {
  const { volumeMounts = [], securityContext, resources } = spec.containers[0]
  assert(securityContext.readOnlyRootFilesystem)
  // The volumes and the image are below /tmp, so it is mounted last.
  const mounts = volumeMounts.toSorted(
    (one: ApiObject, other: ApiObject) => +(one.mountPath === '/tmp') - +(other.mountPath === '/tmp'),
  )
  return [
    // The user has no name, as with the arbitrary UIDs of OpenShift.
    'mount --bind /dev/null /etc/passwd',
    `mount --bind ${hostsFile} /etc/hosts`,
    ...cgroupCommands(resources.limits?.memory),
    // These hold the mount points that this machine lacks.
    ...['/run', '/var/lib'].map((path) => `mount -t tmpfs -o mode=755 none ${path}`),
    ...mounts.flatMap(({ name, mountPath, readOnly }: ApiObject) => {
      const source = volumes.get(name)
      const inside = `${source}${image.folder.slice(mountPath.length)}`
      const hidesImage = image.folder.startsWith(`${mountPath}/`)
      return [
        ...(hidesImage ? [`mkdir -p ${inside}`, `mount --bind -o ro ${image.folder} ${inside}`] : []),
        `mkdir -p ${mountPath}`,
        `mount --rbind ${readOnly ? '-o ro' : ''} ${source} ${mountPath}`,
      ]
    }),
    'mount -o remount,bind,ro /',
  ]
}

export const startContainer = (options: ContainerOptions): Container => {
  const { image, host, spec, print } = options
  const { runAsUser, runAsGroup, fsGroup } = spec.securityContext
  const { command = image.entrypoint, args = command === image.entrypoint ? image.command : [] } = spec.containers[0]
  const asUser = [
    ...`setpriv --reuid=${runAsUser} --regid=${runAsGroup} --groups=${fsGroup} --no-new-privs`.split(' '),
    ...'--pdeathsig keep env -i HOME=/'.split(' '),
    ...Object.entries({ ...image.env, ...options.env }).map(([name, value]) => `${name}=${value}`),
  ]
  const [program = '', ...words] = [
    ...host.enter,
    ...'unshare --pid --ipc --cgroup --mount-proc --kill-child'.split(' '),
    'sh',
    '-ec',
    `${mountCommands(options).join('; ')}; exec "$@"`,
    'sh',
    ...asUser,
    ...command,
    ...args,
  ]
  const child = spawn(program, words, { cwd: '/', detached: true })
  for (const stream of [child.stdout, child.stderr]) stream.setEncoding('utf8').on('data', print)
  const firstPid = (): string => readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'latin1').trim()
  return {
    exited: once(child, 'close').then(([code]) => code),
    exec: async (line) =>
      run('nsenter', ['-t', firstPid(), '--net', '--pid', '--ipc', '--mount', ...asUser, ...line], { msMax: 900_000 }),
    signal(name) {
      if (child.exitCode !== null || child.signalCode !== null) return
      // A container that is starting or has just exited has no PID 1.
      const pid = Number(firstPid())
      if (name === 'SIGKILL' || pid === 0) child.kill('SIGKILL')
      else process.kill(pid, name)
    },
  }
}
