/**
 * Lets a pool and an agent work together if one of them runs release 0.4.0. That release sends each field of a report (report.ts) as the
 * ParameterStatus of a parameter that does not exist. An agent does the same until it has received {@link useReportsMessage}.
 *
 * @module
 */
import { parameterStatus, sequenceValuesName } from './login-messages.ts'
import { frame } from './messages.ts'
import type { Report, SessionChange } from './report.ts'

export const useReportsMessage: Buffer = frame('v', Buffer.alloc(0))

const positionName = 'allwrite.position'
const sessionName = 'allwrite.session'
const announcementName = 'allwrite.answer'
const placementName = 'allwrite.accepts_placement'
const addressName = 'allwrite.accepts_client_address'
const replayMarkName = 'allwrite.accepts_replay_mark'

/** The parameters that an agent adds to a pool's login. */
export const agentGreeting = (position: number): [string, string][] => [
  [positionName, String(position)],
  [addressName, 'with server'],
  [replayMarkName, 'on'],
  [placementName, 'reports'],
]

export interface AgentGreeting {
  /** The node's position at the login. */
  readonly position: number | undefined
  /** True if the agent accepts placements, client addresses and replay marks. */
  readonly acceptsPlacement: boolean
  /** True if it also accepts claims, pins and {@link useReportsMessage}. */
  readonly isCurrent: boolean
  /** True if it also knows traces.ts, and accepts the server's address with the client's (client-address.ts). */
  readonly reportsTraces: boolean
}

/** Removes the agent's own parameters from those of a login. */
export function takeAgentGreeting(parameters: Map<string, string>): AgentGreeting {
  const [position, placement] = [parameters.get(positionName), parameters.get(placementName)]
  const reportsTraces = parameters.get(addressName) === 'with server'
  for (const [name] of agentGreeting(0)) parameters.delete(name)
  return {
    position: position === undefined ? undefined : Number(position),
    acceptsPlacement: placement !== undefined,
    isCurrent: placement === 'reports',
    reportsTraces,
  }
}

const constants: readonly (readonly [name: string, value: string, report: Report])[] = [
  [sessionName, 'effect', { effect: 'externalCall' }],
  [sessionName, 'procedure', { effect: 'procedure' }],
  [sessionName, 'advisory locks changed', { effect: 'locksChanged' }],
  [sessionName, 'advisory locks restored', { effect: 'locksRestored' }],
  ['allwrite.terminated', 'on', { event: 'terminated' }],
  ['allwrite.old_defaults', 'on', { event: 'oldDefaults' }],
  ['allwrite.in_the_way', 'on', { event: 'blocksDatabaseCommand' }],
  ['allwrite.in_the_way', 'limit', { event: 'shortage' }],
]

const numbers = [
  ['allwrite.transactions', 'commits'],
  [positionName, 'position'],
  ['allwrite.visible', 'visible'],
] as const

export function oldReportMessages(report: Report): Buffer {
  const { announcement } = report
  const change = report.change === 'locks' ? 'code' : report.change
  const parameters = [
    ...constants.filter(([, , { effect, event }]) => (effect ? effect === report.effect : event === report.event)),
    ...numbers.map(([name, field]) => [name, report[field]] as const),
    [sessionName, change && Buffer.from(change).toString('latin1')],
    [sequenceValuesName, report.sequenceValues],
    [announcementName, announcement && `${announcement.count} ${announcement.response}`],
  ] as const
  return Buffer.concat(
    parameters.flatMap(([name, value]) => (value === undefined ? [] : [parameterStatus(name, String(value))])),
  )
}

/** Returns undefined for a parameter of the server. */
export function readOldReport(name: string, value: string): Report | undefined {
  const constant = constants.find((one) => one[0] === name && one[1] === value)
  if (constant) return constant[2]
  const field = numbers.find((one) => one[0] === name)?.[1]
  if (field) return { [field]: Number(value) }
  if (name === sessionName) return { change: Buffer.from(value, 'latin1').toString() as SessionChange }
  if (name === sequenceValuesName) return { sequenceValues: value }
  if (name !== announcementName) return undefined
  const [count, response = ''] = value.split(' ')
  return { announcement: { count: Number(count), response } }
}
