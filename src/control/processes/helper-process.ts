/**
 * Runs the journal, the proxy and the link. Each is one process with a configuration file in the cluster directory.
 *
 * @module
 */
import { createChild, type Child } from './child.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import type { Reporter } from '../events.ts'
import type { ChildMessage } from '../ipc/messages.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'

export type HelperName = 'journal' | 'proxy' | 'link'

export const configPathOf = (dir: string, name: HelperName): string => `${dir}/${name}.json`

export interface HelperOptions {
  readonly cluster: ClusterDir
  readonly runtimeDir: string
  readonly name: HelperName
  readonly program: string
  readonly build: string
  readonly report: Reporter
  /** Returns the current configuration. */
  readonly config: () => object
  readonly onMessage?: (message: ChildMessage) => void
}

export function helperProcess(options: HelperOptions): Child {
  const { cluster, runtimeDir, name, program, build, report, config } = options
  return createChild({
    name,
    program,
    build,
    config,
    configPath: configPathOf(cluster.dir, name),
    socketPath: socketsIn(runtimeDir).process(name),
    logFile: `${cluster.dir}/${name}.log`,
    stopBy: 'signal',
    // This machine may be the first to come back, and the journal cannot start without a quorum.
    retriesForever: () => name === 'journal' && cluster.file.machine !== undefined,
    onMessage: (message) => {
      options.onMessage?.(message)
      if (message.type === 'fatal') report({ event: 'progress', text: `${name}: ${message.message}` })
      if (message.type === 'progress') report({ event: 'progress', text: `${name}: ${message.text}` })
    },
    onEnd: (how, wanted) => {
      if (!wanted) report({ event: 'progress', text: `the ${name} exited unexpectedly (${how}), restarting it` })
    },
  })
}
