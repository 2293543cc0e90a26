/**
 * Warnings about the quorum of the cluster's own etcd, for `allwrite status` and the supervisor's output. Pure.
 *
 * @module
 */
import { voterCountFor } from '../../etcd/membership-plan.ts'
import type { MachineStatus } from './status.ts'

/** Returns why this machine has no quorum. Returns undefined if it has one, or if the etcd is external or has not been polled yet. */
export const missingQuorum = (all: readonly MachineStatus[]): string | undefined => {
  const machines = inRegionOfEtcd(all)
  if (machines.every(({ etcd }) => etcd === undefined) || machines.some(({ vote }) => vote !== undefined))
    return undefined
  const away = machines.filter(({ state }) => state !== 'up').map(({ id, address }) => `${id} (${address})`)
  const mayBeLost = away.length > voterCountFor(machines.length) / 2
  const recovery = mayBeLost ? ' If a majority is permanently lost, see "allwrite recover".' : ''
  const cause =
    away.length === 0
      ? 'All machines respond, but their etcd members do not. Check the etcd ports (base port + 7 and + 8) and etcd/etcd.log in the data directories.'
      : `No response from ${away.join(', ')}. Start the missing machines or restore the network.${recovery}`
  return `waiting for a quorum: commits need a majority of the voting members. ${cause}`
}

/**
 * Returns warnings about the cluster's fault tolerance. The list is empty if the cluster has three or more machines and
 * is as fault-tolerant as they allow.
 */
export const quorumWarnings = (all: readonly MachineStatus[]): readonly string[] => {
  const machines = inRegionOfEtcd(all)
  const missing = missingQuorum(machines)
  if (missing !== undefined) return [missing]
  const voters = machines.filter(({ vote }) => vote === true)
  if (voters.length === 0) return []
  const staying = machines.filter(({ state }) => state !== 'leaving').length
  const expected = voterCountFor(staying)
  const down = voters.filter(({ etcd }) => etcd === 'down')
  const running = voters.filter(({ etcd }) => etcd !== 'down')
  const warnings: string[] = []
  if (down.length > 0) warnings.push(`voting members that do not respond: ${namesOf(down)}`)
  if (voters.length < expected)
    warnings.push(`${staying} machines should have ${expected} voting members, but have ${voters.length}`)
  if (running.length - 1 <= voters.length / 2) {
    const failing = running.length === 1 ? `${namesOf(running)}, the only voting member,` : `any of ${namesOf(running)}`
    warnings.push(`if ${failing} fails, commits stop${expected === 1 ? `. ${addThirdMachine}` : ''}`)
  }
  return warnings
}

/**
 * Returns true if the cluster's fault tolerance does not wait for `self`: it has a running voting member, or the other machines
 * have all votes. An orchestrator may then stop the next machine.
 */
export const isEtcdReady = (all: readonly MachineStatus[], self: string): boolean => {
  const staying = inRegionOfEtcd(all).filter(({ state }) => state !== 'leaving')
  const voters = staying.filter(({ vote }) => vote === true)
  const own = voters.find(({ id }) => id === self)
  return own === undefined ? voters.length >= voterCountFor(staying.length) : own.etcd === 'up'
}

/** Returns a warning if a removal that leaves `remaining` machines costs the cluster its fault tolerance. */
export const removalWarning = (remaining: number): string | undefined =>
  voterCountFor(remaining) > 1
    ? undefined
    : `the cluster is left with one voting member. If that machine fails, commits stop. ${addThirdMachine}`

/** The machines of secondary regions never vote. */
export const inRegionOfEtcd = (machines: readonly MachineStatus[]): readonly MachineStatus[] => {
  const member = machines.find(({ vote, etcd }) => vote !== undefined || etcd !== undefined)
  return machines.filter(({ region }) => region === member?.region)
}

const addThirdMachine = 'To tolerate the failure of any machine, join machines or witnesses until there are three.'

export const namesOf = (machines: readonly MachineStatus[]): string => machines.map(({ id }) => id).join(', ')
