/**
 * Runs scripts in several lanes that share one fault. Each lane runs to its message boundary, and then the fault starts. Some
 * lanes wait for it to take effect, and the others continue into it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type { Random } from '../../core/testing/random.ts'
import { serverLost } from '../agent-errors.ts'
import { connectTo } from '../cluster-client.ts'
import type { Cluster } from '../cluster.ts'
import { waitForAllServing } from '../convergence.ts'
import { Failure } from '../differential/failure.ts'
import { delayApply } from '../faults.ts'
import { signal } from '../processes.ts'
import { until } from '../wait.ts'
import { playConcurrent, type ConcurrentScript } from './concurrent.ts'
import type { Environment, Lane } from './environment.ts'
import type { FaultGate } from './player.ts'
import type { FaultKind } from './profiles.ts'
import type { Script, Step } from './script.ts'
import { playSequential, type Verdict } from './sequential.ts'

export type AnyScript = Script | ConcurrentScript

/** A difference, or remarks for the summary. */
export type Result = Failure | readonly string[]

const asResult = (error: unknown): Failure => {
  if (error instanceof Failure) return error
  throw error
}

const play = (lane: Lane, script: AnyScript, gate?: FaultGate): Promise<Verdict> =>
  (script.kind === 'sequential' ? playSequential(lane, script, gate) : playConcurrent(lane, script, gate)).catch(
    (error: unknown) => () => {
      throw error
    },
  )

const judge = (verdict: Verdict): Promise<Result> => Promise.resolve().then(verdict).catch(asResult)

/** Checks a script without a fault. */
export const check = async (lane: Lane, script: AnyScript): Promise<Result> => judge(await play(lane, script))

/** Suspends the apply workers for a moment. */
export const lagOnce = (cluster: Cluster, random: Random): Promise<unknown> =>
  delayApply.run({ cluster, random, holdMs: 0, stop: new AbortController().signal })

interface PreparedFault {
  /** The longest pause before a step of a lane that continues into the fault. */
  readonly paceMsMax: number
  inject(): Promise<unknown>
  repair(): Promise<unknown>
}

const prepareFault = async (
  { cluster, errors }: Environment,
  kind: FaultKind,
  random: Random,
): Promise<PreparedFault> => {
  const client = await connectTo(cluster.url)
  const { rows } = await client.query<{ node: number }>('select node from allwrite.node')
  await client.end()
  const [writer, other] = rows[0]?.node === 1 ? (['n1', 'n2'] as const) : (['n2', 'n1'] as const)
  if (kind !== 'kill')
    return {
      paceMsMax: 400,
      inject: () =>
        cluster.command([...(kind === 'move' ? ['write-node', other] : ['drain', writer]), '--sessions', 'end']),
      repair: () => (kind === 'move' ? Promise.resolve() : cluster.command(['undrain', writer])),
    }
  const victim = random.pick(['agentPid', 'agentPid', 'postgresPid'] as const)
  const readPid = async (): Promise<number | undefined> =>
    (await cluster.status()).find(({ id }) => id === writer)?.[victim] ?? undefined
  const pid = await until(`${writer} is running`, readPid)
  if (victim === 'postgresPid') errors.expect(serverLost)
  return {
    paceMsMax: 20,
    async inject() {
      await delay(10 + random.int(100))
      signal(pid, 'SIGKILL')
      await delay(random.int(500))
    },
    repair: () => until(`${writer} has restarted`, async () => ((await readPid()) ?? pid) !== pid, { msMax: 180_000 }),
  }
}

/** A move and a drain wait for open transactions, so lanes cannot wait for their end. The longer time outlasts a move. */
const waitsMs = [2_000, 5_000]

/** Checks one script in each lane while a fault strikes the write node. */
export const checkWithFault = async (
  environment: Environment,
  kind: FaultKind,
  work: readonly (readonly [Lane, AnyScript])[],
  random: Random,
): Promise<Result[]> => {
  const fault = await prepareFault(environment, kind, random)
  const absent = new Set(work.map(([lane]) => lane))
  let start = (): void => undefined
  const started = new Promise<void>((resolve) => (start = resolve))
  const injected = started.then(() =>
    Promise.all([fault.inject(), random.chance(0.5) && lagOnce(environment.cluster, random)]),
  )
  let isOver = false
  const over = started
    .then(() => Promise.race([injected.catch(() => undefined), delay(random.pick(waitsMs))]))
    .then(() => void (isOver = true))
  const markArrived = (lane: Lane): void => {
    if (absent.delete(lane) && absent.size === 0) start()
  }
  const pace = (): Promise<void> => (absent.size > 0 || isOver ? Promise.resolve() : delay(random.int(fault.paceMsMax)))
  const gateOf = (lane: Lane): FaultGate => ({
    get hasStarted() {
      return absent.size === 0
    },
    arrive(waits) {
      markArrived(lane)
      return waits ? over : started.then(pace)
    },
    pace,
  })
  const verdicts = await Promise.all(
    work.map(([lane, script]) => play(lane, script, gateOf(lane)).finally(() => markArrived(lane))),
  )
  await injected
  await fault.repair()
  await waitForAllServing(environment.cluster)
  return Promise.all(verdicts.map(judge))
}

/** COPY data ends with CopyDone or CopyFail, and in the extended protocol with another Sync. */
const messageCount = ({ messages, copy }: Step): number =>
  messages.length + (copy === undefined ? 0 : copy.chunks.length + (messages[0]?.[0] === 'Q' ? 1 : 2))

/** Returns one copy of the script for each of its message boundaries. */
export const atEveryBoundary = (script: Script, random: Random): Script[] =>
  script.steps.flatMap((step, at) =>
    Array.from({ length: messageCount(step) }, (_, boundary) => ({
      ...script,
      steps: script.steps.with(at, { ...step, fault: { boundary, waits: random.chance(0.5) } }),
    })),
  )
