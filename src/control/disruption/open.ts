/**
 * Connects the disruption lease to a supervisor's clock and to the other machines.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import { machineName } from '../members/credentials.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import { DisruptionLease } from './lease.ts'
import { StopCoordinator } from './stop.ts'
import type { MachineView } from './view.ts'

export interface Disruptions {
  readonly lease: DisruptionLease
  readonly stop: StopCoordinator
}

const answerMsMax = 5_000

const pause = (meanMs: number): Promise<void> => delay(2 * meanMs * Math.random())

async function ask(other: RemoteMachine): Promise<readonly MachineView[]> {
  const answer = other.request({ command: 'status' }).then(
    ({ status }) => [{ ...status, machine: machineName(other.entry.machine) }],
    () => [],
  )
  return Promise.race([answer, delay(answerMsMax, [], { ref: false })])
}

export function openDisruptions(
  status: () => MachineView,
  others: () => readonly RemoteMachine[],
  pollVotes: () => Promise<unknown>,
): Disruptions {
  const askOthers = async (): Promise<readonly MachineView[]> => {
    const asked = others().filter(({ isLive, hasOtherHistory }) => isLive && !hasOtherHistory)
    return (await Promise.all(asked.map(ask))).flat()
  }
  const lease = new DisruptionLease({ status, askOthers, pause, newId: randomUUID })
  return { lease, stop: new StopCoordinator({ status, pause, lease, pollVotes }) }
}
