/**
 * Counts the machines that hold complete data, and decides whether a command would take the last of them, or the quorum, from
 * a cluster that is running elsewhere. A machine that does not respond counts as lost. Pure.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { ClusterStatus, MachineStatus } from './status.ts'
import { namesOf } from './quorum.ts'

const isRunning = ({ state, stopping }: MachineStatus): boolean => state === 'up' && stopping !== true

export const completeCopies = (machines: readonly MachineStatus[]): readonly MachineStatus[] =>
  machines.filter(({ state, data }) => state === 'up' && data === 'complete')

export const expectedCopies = (machines: readonly MachineStatus[]): number =>
  machines.filter(({ state, data }) => state !== 'leaving' && data !== 'none').length

/** Returns a warning if there is no donor. */
export const missingCopy = (machines: readonly MachineStatus[]): string | undefined =>
  machines.length === 0 || completeCopies(machines).length > 0
    ? undefined
    : 'no machine that responds has complete data, so there is no donor. Start a machine that has it. The data of a removed node is in removed/ in its data directory. If none is left, empty all data directories, and run "allwrite up" with --restore-from PLACE, or "allwrite restore".'

export function copyWarning(machines: readonly MachineStatus[]): string | undefined {
  const complete = completeCopies(machines)
  if (complete.length === 0) return missingCopy(machines)
  if (complete.length >= expectedCopies(machines)) return undefined
  return `only ${namesOf(complete)} ${complete.length === 1 ? 'is' : 'are'} known to have complete data. Do not replace another machine or disk yet.`
}

/** Returns the reason if this machine has the only complete data. */
export function whyLastCopy(machines: readonly MachineStatus[], stopping: string): string | undefined {
  const complete = completeCopies(machines).filter(isRunning)
  if (complete.length === 0 || complete.some(({ id }) => id !== stopping)) return undefined
  if (!machines.some((one) => isRunning(one) && one.id !== stopping)) return undefined
  return 'no other running machine has complete data'
}

/** Returns the reason why this machine must not stop now. A cluster that runs nowhere else may stop. */
export function whyNotStop(
  { machines = [], regions = [] }: Pick<ClusterStatus, 'machines' | 'regions'>,
  stopping: string,
): string | undefined {
  const running = machines.filter(isRunning)
  const staying = running.filter(({ id }) => id !== stopping)
  const inPrimary = machines.filter(({ region }) =>
    regions.some(({ name, role }) => name === region && role === 'primary'),
  )
  // A primary region of one machine needs no etcd.
  const voters = inPrimary.length === 1 ? inPrimary : machines.filter(({ vote }) => vote === true)
  const hasQuorum = (among: readonly MachineStatus[]): boolean =>
    among.filter((one) => voters.includes(one) && one.etcd !== 'down').length > voters.length / 2
  const takesQuorum = staying.length > 0 && hasQuorum(running) && !hasQuorum(staying)
  return (
    whyLastCopy(machines, stopping) ??
    (takesQuorum ? `${namesOf(staying)} would lose the quorum, and commits would stop` : undefined)
  )
}

/** @throws AllwriteError configuration if there is a reason */
export function refuseUnlessForced(action: string, reason: string | undefined): void {
  if (reason === undefined) return
  throw new AllwriteError('configuration', `cannot ${action}: ${reason}`, {
    hint: 'Wait until "allwrite status" shows that the other machines have their data and their votes. To proceed anyway, add --force.',
  })
}

/** @throws AllwriteError configuration if the machine, which does not respond, may have the last copy */
export function requireOtherCopy(machines: readonly MachineStatus[], name: string): void {
  const mayHaveData = machines.some(({ id, data }) => id === name && data === undefined)
  if (mayHaveData && missingCopy(machines) !== undefined)
    refuseUnlessForced(`remove ${name}`, 'it may have the only complete data')
}
