/**
 * The phases of a rotation, and the record in which the machines confirm them (ADR 91). Pure.
 *
 * | phase        | a machine that has confirmed it                          |
 * | ------------ | -------------------------------------------------------- |
 * | `distribute` | has stored the new keys                                  |
 * | `trust`      | presents the old keys, and accepts the old and the new   |
 * | `use`        | presents the new keys, and accepts the old and the new   |
 * | `drop`       | presents and accepts only the new keys                   |
 *
 * Invariants
 * 1. A phase begins when every machine has confirmed the one before. No two machines are therefore more than one phase apart, and
 *    each accepts the keys that any other presents, however long it was down.
 * 2. Machines execute a phase one at a time, so at most one of them is restarting its etcd member or a node.
 * 3. The record contains no key.
 *
 * @module
 */

export const phases = ['distribute', 'trust', 'use', 'drop'] as const
export type Phase = (typeof phases)[number]

export interface RotationRecord {
  /** Identifies the new keys. */
  readonly id: string
  readonly phase: Phase
  /** The machines that have completed the phase. */
  readonly confirmed: readonly number[]
  /** The machines that the new keys were sent to. */
  readonly recipients: readonly number[]
  /** The reason why a machine's last attempt to execute the phase failed. */
  readonly problem?: { readonly machine: number; readonly message: string }
}

/** A machine's execution of one phase. */
export interface Step extends Pick<RotationRecord, 'id' | 'phase'> {
  readonly machine: number
}

/** A rotation in progress, as `allwrite status` reports it. */
export interface RotationStatus {
  readonly phase: Phase
  /** The name of the machine that is to execute the phase next. */
  readonly waitingFor: string
  readonly problem?: string
}

export const isBefore = (one: Phase, other: Phase): boolean => phases.indexOf(one) < phases.indexOf(other)

/** Returns the keys that a machine presents after a phase, and the other keys that it accepts. */
export const keysInPhase = <Keys>(
  phase: Phase,
  previous: Keys,
  next: Keys,
): { readonly presented: Keys; readonly other: Keys | undefined } =>
  ({
    distribute: { presented: previous, other: undefined },
    trust: { presented: previous, other: next },
    use: { presented: next, other: previous },
    drop: { presented: next, other: undefined },
  })[phase]

/**
 * Returns true if a new rotation may begin. It may replace one that has not left its first phase, because no machine trusts those
 * keys yet, and the process that generated them may have died before it sent them to all machines.
 */
export const canBegin = (record: RotationRecord | undefined): boolean =>
  record === undefined || record.phase === 'distribute'

/** Returns the record of a new rotation, or the existing one if that must be completed first. */
export const begin = (record: RotationRecord | undefined, id: string, machines: readonly number[]): RotationRecord =>
  record !== undefined && (record.id === id || !canBegin(record))
    ? record
    : { id, phase: 'distribute', confirmed: [], recipients: machines }

/** Returns the step that is due, or undefined if all machines have confirmed the phase. */
export const nextStep = ({ id, phase, confirmed }: RotationRecord, machines: readonly number[]): Step | undefined => {
  const machine = machines.find((one) => !confirmed.includes(one))
  return machine === undefined ? undefined : { id, phase, machine }
}

/** Returns what a machine must do next. `advance` is due if the only machine that had not confirmed the phase was removed. */
export function nextOwnStep(
  record: RotationRecord | undefined,
  machines: readonly number[],
  self: number,
): Step | 'advance' | undefined {
  const step = record && (nextStep(record, machines) ?? 'advance')
  return step === 'advance' || step?.machine === self ? step : undefined
}

/** Begins the next phase if all machines have confirmed this one. Returns undefined if the rotation is complete. */
export const advance = (
  record: RotationRecord | undefined,
  machines: readonly number[],
): RotationRecord | undefined => {
  if (record === undefined || nextStep(record, machines) !== undefined) return record
  const phase = phases[phases.indexOf(record.phase) + 1]
  return phase && { id: record.id, phase, confirmed: [], recipients: record.recipients }
}

/**
 * Records the outcome of a step. The outcome of a step that is no longer due is ignored.
 * @param problem the error message if the step has failed
 */
export const recordOutcome = (
  record: RotationRecord | undefined,
  { id, phase, machine }: Step,
  machines: readonly number[],
  problem?: string,
): RotationRecord | undefined => {
  if (record?.id !== id || record.phase !== phase || record.confirmed.includes(machine)) return record
  if (problem !== undefined) return { ...record, problem: { machine, message: problem } }
  return advance({ id, phase, confirmed: [...record.confirmed, machine], recipients: record.recipients }, machines)
}

/** Returns true if a machine that may hold the new keys has been removed, so that they must be replaced too. */
export const isExposed = ({ recipients }: RotationRecord, machines: readonly number[]): boolean =>
  recipients.some((machine) => !machines.includes(machine))

const activities: Readonly<Record<Phase, string>> = {
  distribute: 'distributing the new keys',
  trust: 'trusting the new keys',
  use: 'switching to the new keys',
  drop: 'dropping the old keys',
}

export const describeRotation = ({ phase, waitingFor, problem }: RotationStatus): string =>
  `phase ${phases.indexOf(phase) + 1} of ${phases.length}, ${activities[phase]}: waiting for ${waitingFor}${problem === undefined ? '' : ` (${problem})`}`
