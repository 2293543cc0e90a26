/**
 * `allwrite up`: starts a cluster and stays in the foreground until it is stopped.
 *
 * @module
 */
import { resolve } from 'node:path'
import { isatty } from 'node:tty'
import { Option, type Command } from 'commander'
import { AllwriteError } from '../../../core/errors.ts'
import { formatEtcdAddress, parseEtcdAddress } from '../../../journal/etcd/address.ts'
import { jsonReporter, prettyReporter, wantsColor, type Reporter } from '../../events.ts'
import { fieldsOf } from '../../json.ts'
import { defaults, nodesMax, parseNodes, parseSwitch, type UpOptions } from '../../config/options.ts'
import type { Programs, Supervisor } from '../../supervisor/supervisor.ts'
import { reloadConfiguration } from '../../processes/reload.ts'
import { claimNotifySocket } from '../../processes/systemd.ts'
import { stopUnattended } from '../../processes/unattended.ts'
import { claimSuccession, isStartCheck, printStartCheck } from '../../control-socket/successor.ts'
import { formatCliError, exitCodes } from '../errors.ts'
import { checkedOption, examples } from '../option.ts'
import { readStartOptions, withRunOptions } from '../run-options.ts'
import { supersededText } from '../../model/lineage.ts'
import { readLaterGeneration } from '../../data-dir/lineage-file.ts'

export const withUpOptions = (command: Command): Command =>
  withRunOptions(command)
    .addOption(
      checkedOption(
        '--nodes <n>',
        `number of nodes in a new cluster, 1 to ${nodesMax} (default: ${defaults.nodes}, or 1 on each machine of a peer list)`,
        'ALLWRITE_NODES',
        parseNodes,
      ),
    )
    .addOption(
      checkedOption(
        '--fsync <on|off>',
        'whether nodes flush their data to disk; if off, nodes are rebuilt after a machine crash, but the journal stays durable',
        'ALLWRITE_FSYNC',
        parseSwitch,
      ),
    )
    .addOption(
      checkedOption(
        '--journal <etcd://host:port,…>',
        'store the journal in an external etcd cluster; for TLS, append ?ca=FILE&cert=FILE&key=FILE (default for a new cluster: files in the data directory)',
        'ALLWRITE_JOURNAL',
        parseJournal,
      ),
    )
    .addOption(
      new Option(
        '--password-file <file>',
        'file that contains the password of the role postgres in a new cluster (default: a random password)',
      ).env('ALLWRITE_PASSWORD_FILE'),
    )

export function addUp(program: Command, programs: Programs, done: (exitCode: number) => void): void {
  const command = program
    .command('up')
    .description('start a cluster on this machine, creating it if necessary, and run until stopped with Ctrl-C')
  withUpOptions(command)
    .addOption(
      new Option(
        '--peers <host,…>',
        'all machines of the cluster; machines that start with the same list and secret form one cluster',
      ).env('ALLWRITE_PEERS'),
    )
    .addOption(
      new Option('--peers-file <file>', 'file that contains the peer list, and may change while the machine runs').env(
        'ALLWRITE_PEERS_FILE',
      ),
    )
    .addOption(
      new Option('--secret-file <file>', 'file that contains the secret that the peers share').env(
        'ALLWRITE_SECRET_FILE',
      ),
    )
    .addOption(
      new Option(
        '--restore-from <place>',
        'if no machine has data, restore the backups in this directory or s3://bucket/prefix',
      ).env('ALLWRITE_RESTORE_FROM'),
    )
    .addOption(
      new Option('--restore-time <time>', 'restore the state at this time (default: the newest state)').env(
        'ALLWRITE_RESTORE_TIME',
      ),
    )
    .addHelpText(
      'after',
      examples(
        'allwrite up',
        'allwrite up --nodes 2 --data /var/lib/allwrite',
        'allwrite up --peers db1,db2,db3 --secret-file /etc/allwrite/secret --listen 0.0.0.0',
        'allwrite up --fsync off --base-port 25432 --json',
      ),
    )
    .action(async (options: unknown) => {
      const fields = fieldsOf(options)
      done(await runSupervisor(readStartOptions(fields), fields['json'] === true, programs))
    })
}

/** Makes the file paths in the address absolute, because it is stored and later read from another working directory. */
const parseJournal = (text: string): string => formatEtcdAddress(parseEtcdAddress(text), (path) => resolve(path))

/** Clients that run in the supervisor's process while the cluster is up. */
export interface Workload {
  /** Announces the cluster, in place of the `ready` event. If it rejects, the cluster stops and the command fails. */
  run(supervisor: Supervisor): Promise<void>
  /** Called before the cluster stops. */
  stop(): void
}

/** Runs this machine's part of a cluster until it is stopped; returns the exit code. */
export async function runSupervisor(
  options: UpOptions,
  json: boolean,
  programs: Programs,
  workload?: Workload,
): Promise<number> {
  if (isStartCheck()) {
    await (await import('../../supervisor/supervisor.ts')).checkStart(options)
    printStartCheck({ release: programs.release, pgBin: options.pgBin })
    return exitCodes.done
  }
  const terminal = process.stderr
  const print = json
    ? jsonReporter((text) => void process.stdout.write(text))
    : prettyReporter((text) => void terminal.write(text), {
        color: wantsColor(terminal),
        secrets: terminal.isTTY,
        tls: options.tlsCert !== null,
        startedAt: performance.now(),
      })
  const report: Reporter = (event) => (event.event === 'ready' && workload !== undefined ? undefined : print(event))
  const cancel = new AbortController()
  let signals = 0
  let isHandedOver = false
  let onSignal = () => cancel.abort()
  const handler = () => {
    signals++
    onSignal()
  }
  const onProgress = (text: string) => report({ event: 'progress', text })
  const notifyReady = claimNotifySocket(onProgress)
  const runSuccessor = claimSuccession()
  // Reloads run one at a time, and only once the cluster is up.
  const running = Promise.withResolvers<string>()
  let reloads: Promise<unknown> = running.promise
  const terminals = [0, 1, 2].filter(isatty)
  const onHangup = () => {
    // After a hangup the terminal's descriptors are no longer terminals. A foreground cluster must not outlive its window unnoticed.
    if (!terminals.every(isatty)) {
      // Both the kernel and the shell send SIGHUP, and a second signal would kill the cluster.
      if (signals === 0) handler()
      return
    }
    reloads = reloads
      .then(async () => signals === 0 && !isHandedOver && reloadConfiguration(await running.promise, onProgress))
      .catch((thrown: unknown) => onProgress(`configuration was not reloaded\n${formatCliError(thrown).trimEnd()}`))
  }
  const handlers = Object.entries({ SIGINT: handler, SIGTERM: handler, SIGHUP: onHangup })
  for (const [name, listener] of handlers) process.on(name, listener)
  let isPrepared = false
  const runOnce = async (): Promise<number> => {
    const { startSupervisor } = await import('../../supervisor/supervisor.ts')
    const { prepareStart } = await import('../../peers/rendezvous.ts')
    const prepared = await prepareStart(options, onProgress, cancel.signal)
    isPrepared = true
    const supervisor = await startSupervisor(prepared, programs, report, cancel.signal)
    let failure: unknown
    const stop = () => {
      workload?.stop()
      void (signals > 1 ? supervisor.kill() : supervisor.stop()).catch((thrown: unknown) => (failure = thrown))
    }
    const onWorkloadFailure = (thrown: unknown) => {
      if (signals > 0) return
      failure = thrown
      stop()
    }
    onSignal = stop
    if (signals > 0) stop()
    else {
      notifyReady()
      workload?.run(supervisor).catch(onWorkloadFailure)
    }
    const { dir } = supervisor.status()
    running.resolve(dir)
    const successor = await supervisor.stopped
    if (successor !== undefined) {
      isHandedOver = true
      const exitCode = signals === 0 ? await runSuccessor(successor) : exitCodes.done
      // A request to stop may have arrived before the successor could handle it.
      const wasStopped = signals > 0 && (await stopUnattended(dir, onProgress))
      return wasStopped ? exitCodes.done : exitCode
    }
    await new Promise((resolve) => setImmediate(resolve))
    failure ??= (await import('../../members/revocation.ts')).recordedExclusion(resolve(options.dir))
    if (failure !== undefined) throw failure
    return exitCodes.done
  }
  try {
    for (;;) {
      try {
        return await runOnce()
      } catch (thrown) {
        if (thrown instanceof AllwriteError && thrown.code === 'cancelled' && signals > 0) return exitCodes.done
        // With a peer list, a machine that a recovery has superseded rejoins by itself.
        const later = options.peers && isPrepared && signals === 0 && readLaterGeneration(options.dir)
        if (!later) throw thrown
        onProgress(supersededText(later))
        isPrepared = false
        onSignal = () => cancel.abort()
      }
    }
  } finally {
    for (const [name, listener] of handlers) process.off(name, listener)
  }
}
