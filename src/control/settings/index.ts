/**
 * The cluster-wide postgresql.conf and pg_hba.conf (docs/operate.md).
 *
 * Contract
 * 1. A change is validated on every machine that responds, and is durable before it is acknowledged (change.ts).
 * 2. Each supervisor brings its own machine to the stored state: it installs the files (local-files.ts), reloads its
 *    processes, and restarts its nodes if necessary (restart.ts). A machine that was down does so when it returns.
 * 3. A machine never installs a postgresql.conf that its PostgreSQL rejects. It reports the error and keeps its file.
 * 4. A file that was never stored stays per machine. The status reports differences in either case (status.ts).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { timeLimit } from '../../journal/cancel.ts'
import { sendSignal } from '../../postgres/index.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import { changeSettings } from './change.ts'
import { describeError, isRunning, storedOf, validateHere, type SettingsHost } from './host.ts'
import { installFile, isInstalled, observeUnstored, readLocalText } from './local-files.ts'
import { fileNames, revisionOf, unstoredNames, type UnstoredName } from '../model/settings.ts'
import type { ConfigurationStatus, FileName, FileReport, SettingsReport } from '../model/settings.ts'
import type { SettingsRequest, StoredFile, StoredSettings } from '../model/settings.ts'
import { createSettingsRestart } from './restart.ts'
import { configurationStatus } from './status.ts'
import { fingerprintOf } from './text.ts'

export interface ClusterSettings extends Disposable {
  /** Installs the changes that this machine has missed, and then follows later ones. Call it before the nodes start. */
  start(): Promise<void>
  /**
   * Stores a change, or validates one for another machine.
   * @returns the reason if the validation for another machine has failed
   * @throws AllwriteError if a change is invalid or cannot be stored
   */
  handle(request: SettingsRequest, onProgress: ProgressCallback): Promise<string | undefined>
  /** Undefined until `start` has resolved, as is `status`. */
  readonly report: SettingsReport | undefined
  readonly status: ConfigurationStatus | undefined
}

const pollEveryMs = 500
/** The delay before a failed step is repeated for the same revision, in ms. Each attempt may run PostgreSQL. */
const retryMs = 10_000
/** How long a start waits for the current registry, in ms. It then continues with the local copy. */
const refreshMsMax = 5_000

export function createClusterSettings(host: SettingsHost): ClusterSettings {
  const { cluster, slots, machines, log } = host
  const closing = new AbortController()
  const { signal } = closing
  const restart = createSettingsRestart(host)
  let report: SettingsReport | undefined

  const failures = new Map<string, { readonly revision: string; readonly text: string; readonly at: number }>()
  /** Runs a step unless it has failed recently, and records its failure for the report. */
  const attempt = async (task: string, stored: StoredSettings, step: () => Promise<void>): Promise<void> => {
    const [last, revision] = [failures.get(task), revisionOf(stored)]
    if (last?.revision === revision && performance.now() - last.at < retryMs) return
    try {
      await step()
      failures.delete(task)
    } catch (thrown) {
      const text = `could not ${task}: ${describeError(thrown)}`
      if (text !== last?.text && !signal.aborted) log(text)
      failures.set(task, { revision, text, at: performance.now() })
    }
  }

  /** The agents that have reloaded the installed files. An agent that is starting may have read earlier ones. */
  let reloaded = new WeakMap<NodeSlot, number>()
  /** True at first, because the previous supervisor may have died between installing a file and reloading it. */
  let mustReloadHelpers = true

  const install = async (name: FileName, file: StoredFile): Promise<void> => {
    if (isInstalled(cluster.dir, name, file)) return
    if (name === 'postgresql.conf') await validateHere(host, file.text)
    signal.throwIfAborted()
    // The file may be replaced even if `installFile` throws.
    reloaded = new WeakMap()
    mustReloadHelpers = true
    const copy = installFile(cluster.dir, name, file)
    log(`installed the cluster's ${name}${copy === undefined ? '' : `; the previous file is in "${copy}"`}`)
  }

  const reload = async (): Promise<void> => {
    signal.throwIfAborted()
    for (const slot of slots.values()) {
      const { child } = slot
      if (!isRunning(slot) || child.pid === undefined) continue
      if (reloaded.get(slot) !== child.pid) sendSignal(child.pid, 'SIGHUP')
      reloaded.set(slot, child.pid)
    }
    if (!mustReloadHelpers) return
    mustReloadHelpers = false
    if (host.proxy.pid !== undefined) sendSignal(host.proxy.pid, 'SIGHUP')
    await host.reloadRules().catch((thrown: unknown) => log(`the console did not reload: ${describeError(thrown)}`))
  }

  const observeFile = async (name: FileName, file: StoredFile | undefined): Promise<FileReport> => {
    const fingerprint = await readLocalText(cluster.dir, name)
      .then((text) => fingerprintOf(name, text))
      .catch(() => 'invalid')
    const isCurrent = file !== undefined && isInstalled(cluster.dir, name, file)
    return { fingerprint, isEdited: isCurrent && fingerprint !== fingerprintOf(name, file.text) }
  }

  let loggedFailure: string | undefined
  const reconcile = async (): Promise<void> => {
    const stored = storedOf(host)
    const revision = revisionOf(stored)
    const files: { [Name in FileName | UnstoredName]?: FileReport } = {}
    let pendingRestart: readonly number[] = []
    let failure: string | undefined
    for (const name of fileNames) {
      const file = stored[name]
      if (file === undefined) continue
      await attempt(`install ${name}`, stored, () => install(name, file))
      await attempt('reload the configuration', stored, reload)
    }
    await attempt('read the configuration', stored, async () => {
      for (const name of fileNames) files[name] = await observeFile(name, stored[name])
      for (const name of unstoredNames) files[name] = await observeUnstored(cluster.dir, name)
      ;({ pending: pendingRestart, failure } = await restart.observe(stored))
    })
    if (failure !== undefined && failure !== loggedFailure) log(failure)
    loggedFailure = failure
    const errors = [...failures.values()].flatMap((one) => (one.revision === revision ? [one.text] : []))
    const isApplied = fileNames.every((name) => failures.get(`install ${name}`)?.revision !== revision)
    report = { revision, isApplied, files, pendingRestart, errors: [...errors, ...(failure ? [failure] : [])] }
  }
  /** Runs one pass after those that were requested earlier. */
  let passes = Promise.resolve()
  const reconcileSerially = (): Promise<void> => (passes = passes.catch(() => undefined).then(reconcile))

  const repeat = async (step: () => Promise<void>): Promise<void> => {
    while (!signal.aborted) {
      await delay(pollEveryMs, undefined, { signal })
        .then(step)
        .catch((thrown: unknown) => signal.aborted || log(`cluster-wide configuration: ${describeError(thrown)}`))
    }
  }

  const status = (): ConfigurationStatus => {
    const own = { machine: cluster.file.machine ?? 1, nodes: [...slots.keys()], report }
    const others = machines.others.map((other) => ({
      machine: other.entry.machine,
      nodes: machines.nodes.map(({ id }) => id).filter((id) => machines.ownerOf(id) === other),
      report: other.settings,
    }))
    const views = [own, ...others].toSorted((one, other) => one.machine - other.machine)
    return configurationStatus(
      storedOf(host),
      views.map((view) => ({ ...view, name: machineName(view.machine) })),
    )
  }

  return {
    async start() {
      using limit = timeLimit(signal, refreshMsMax)
      await machines.registry.refresh(limit.signal).catch(() => undefined)
      await reconcileSerially()
      // The loops are separate, so that a slow restart cannot delay new authentication rules.
      void repeat(reconcileSerially)
      void repeat(() => attempt('continue the rolling restart', storedOf(host), () => restart.step()))
    },
    async handle(request, onProgress) {
      if (request.action === 'check') return validateHere(host, request.text).then(() => undefined, describeError)
      if (!host.isUp())
        throw new AllwriteError('unavailable', 'the cluster is starting or stopping', { hint: 'Try again later.' })
      await changeSettings(host, request, () => reconcileSerially().then(() => status().differing), onProgress)
      return undefined
    },
    get report() {
      return report
    },
    get status() {
      return report && status()
    },
    [Symbol.dispose]: () => closing.abort(),
  }
}
