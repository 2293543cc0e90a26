/**
 * Replaces the cluster's CA and its secret while it serves clients (ADR 91).
 *
 * Contract
 * 1. The supervisor that receives `allwrite rotate` generates the keys, records the rotation, and sends the keys to every machine
 *    over the link. If a machine is away, it changes nothing.
 * 2. From then on, the machines execute the phases by themselves (phases.ts, participant.ts), and the command only waits.
 * 3. If a rotation is in progress, the command waits for that one. If a machine that had its keys was removed in the meantime,
 *    another rotation follows.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { parseAs } from '../../core/json-schema.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import { generateKeys, installKeys, keysSchema, rotationIdOf, storeKeys, type Keys } from './keys.ts'
import { participate, type ParticipantOptions } from './participant.ts'
import { begin, canBegin, describeRotation, isExposed, nextStep } from '../model/rotation-phases.ts'
import type { RotationRecord, RotationStatus } from '../model/rotation-phases.ts'
import { createRecordStore } from './record.ts'

export interface Rotation {
  /** Undefined if no rotation is in progress. */
  readonly status: RotationStatus | undefined
  /** Starts executing the phases of any rotation. Call it when the cluster is up. */
  watch(): void
  /**
   * Resolves when no machine accepts any key that a removed machine has had.
   * @throws AllwriteError unavailable if a machine is away or cannot execute a phase
   */
  run(onProgress: ProgressCallback): Promise<void>
  /** Stores the keys that another machine has generated. @throws AllwriteError if the registry does not name them */
  receive(keys: unknown): Promise<void>
}

/** The interval at which the record is polled, in ms. */
const pollEveryMs = 100
/** How long a machine that receives keys waits for its copy of the registry to name them, in ms. */
const recordedMsMax = 5_000
/** How long the command waits for a machine that is away or keeps failing, in ms. A restart of a machine may take this long. */
const stalledMsMax = 60_000

/** Repairs this machine's key files. Call it before any process is started or adopted. */
export function openRotation(options: ParticipantOptions): Rotation {
  const { cluster, machines, isUp } = options
  installKeys(cluster)
  const store = createRecordStore(machines.registry)
  const self = (): number => cluster.file.machine ?? 1
  const isAway = (machine: number): boolean =>
    machine !== self() && !machines.others.some(({ entry, isLive }) => entry.machine === machine && isLive)
  const requireUp = (): void => {
    if (!isUp()) throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
  }

  const status = (): RotationStatus | undefined => {
    const { record, machines: all } = store.now()
    if (record === undefined) return undefined
    const machine = nextStep(record, all)?.machine ?? self()
    const failure = record.problem?.machine === machine ? record.problem.message : undefined
    const problem = isAway(machine) ? 'it is not responding' : failure
    return { phase: record.phase, waitingFor: machineName(machine), ...(problem !== undefined && { problem }) }
  }

  const accept = async (keys: Keys): Promise<void> => {
    const deadline = performance.now() + recordedMsMax
    while (store.now().record?.id !== rotationIdOf(keys.secret)) {
      if (performance.now() > deadline) throw new AllwriteError('unavailable', 'the registry does not name these keys')
      await delay(pollEveryMs)
    }
    storeKeys(cluster, keys)
  }

  /** Returns the record of the new rotation, or of one that another command has brought past its first phase. */
  const start = async (): Promise<RotationRecord> => {
    const keys = await generateKeys(cluster.file.machine !== undefined)
    const id = rotationIdOf(keys.secret)
    const { record } = await store.change((state) => {
      const away = state.machines.filter(isAway)
      if (away.length > 0 && canBegin(state.record)) throw awayError(away)
      return begin(state.record, id, state.machines)
    })
    if (record === undefined) throw new AllwriteError('internal', 'the rotation was not recorded')
    if (record.id !== id) return record
    await accept(keys)
    const send = machines.others.map((other) => other.request({ command: 'rotation_keys', keys }))
    await Promise.all(send).catch((cause: unknown) => {
      throw new AllwriteError('unavailable', `could not send the new keys: ${AllwriteError.from(cause).message}`, {
        detail: 'The cluster still uses its old keys.',
        hint: 'Run "allwrite rotate" again when all machines are up.',
      })
    })
    return record
  }

  const waitFor = async ({ id }: RotationRecord, onProgress: ProgressCallback): Promise<void> => {
    let shown = ''
    let healthyAt = performance.now()
    for (let now = status(); now !== undefined && store.now().record?.id === id; now = status()) {
      requireUp()
      if (describeRotation(now) !== shown) onProgress((shown = describeRotation(now)))
      // In the first phase, a machine has nothing to do unless its keys are missing.
      if (now.problem === undefined && now.phase !== 'distribute') healthyAt = performance.now()
      if (performance.now() - healthyAt > stalledMsMax) throw stalledError(now)
      await delay(pollEveryMs)
    }
    if (rotationIdOf(cluster.secrets.agentSecret) !== id)
      throw new AllwriteError('unavailable', 'the rotation was replaced by that of another "allwrite rotate"')
  }

  return {
    get status() {
      return status()
    },
    watch: () => void participate(options, store),
    async run(onProgress) {
      requireUp()
      for (;;) {
        const known = store.now().record
        const record = known === undefined || canBegin(known) ? await start() : known
        if (record === known) onProgress('continuing the rotation that is in progress')
        await waitFor(record, onProgress)
        if (!isExposed(record, store.now().machines)) return
        onProgress('a machine that had the new keys was removed, so they are replaced too')
      }
    },
    receive: async (keys) => accept(parseAs(keysSchema, keys, 'invalid keys')),
  }
}

const awayError = (machines: readonly number[]): AllwriteError =>
  new AllwriteError('unavailable', `cannot rotate the keys: no response from ${machines.map(machineName).join(', ')}`, {
    detail: 'Every machine must receive the new keys. Nothing was changed.',
    hint: 'Start the machine. If it is lost or stolen, remove it with "allwrite remove" first.',
  })

const stalledError = (status: RotationStatus): AllwriteError =>
  new AllwriteError('unavailable', `the rotation has stalled in ${describeRotation(status)}`, {
    detail: 'The cluster keeps serving, and may still accept the old keys.',
    hint: `Start or repair ${status.waitingFor}, or remove it with "allwrite remove". Then run "allwrite rotate" again.`,
  })
