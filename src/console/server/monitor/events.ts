/**
 * Derives events from the differences between snapshots, so that every machine's console shows the events of all
 * machines. Pure.
 *
 * @module
 */
import type { ClusterEvent, NodeState, Severity } from '../../api.ts'
import type { ClusterSnapshot, NodeSnapshot } from '../cluster.ts'

export type NewEvent = Omit<ClusterEvent, 'id' | 'time'>

const eventsMax = 500

export class EventLog {
  /** Oldest first. */
  readonly #events: ClusterEvent[] = []
  #nextId = 1

  add(event: NewEvent, time: number): void {
    this.#events.push({ id: this.#nextId++, time, ...event })
    if (this.#events.length > eventsMax) this.#events.shift()
  }

  /** Returns the latest events, newest first. */
  latest(count = eventsMax): readonly ClusterEvent[] {
    return this.#events.slice(-count).toReversed()
  }
}

export const eventOf = (
  kind: NewEvent['kind'],
  severity: Severity,
  text: string,
  node: string | null = null,
): NewEvent => ({
  kind,
  severity,
  node,
  text,
})

/** The severity of each state, and its description after the node's name. */
export const stateDescriptions: Readonly<Record<NodeState, readonly [Severity, string]>> = {
  serving: ['info', 'is serving'],
  starting: ['info', 'is starting'],
  joining: ['info', 'is rebuilding its data'],
  catching_up: ['info', 'is catching up'],
  stopping: ['info', 'is stopping'],
  down: ['critical', 'is down'],
  silent: ['warning', 'is not responding'],
  hung: ['critical', 'has not responded for 5 seconds'],
  isolated: ['critical', 'cannot reach a quorum'],
  inconsistent: ['critical', 'has diverged from the journal'],
}

export function eventsBetween(before: ClusterSnapshot, after: ClusterSnapshot): readonly NewEvent[] {
  // During start-up, every node and machine changes from unknown to running.
  if (before.state === 'starting') return after.state === 'up' ? [eventOf('cluster', 'info', 'The cluster is up')] : []
  const removed = before.nodes.filter(({ info }) => after.nodes.every((node) => node.info.id !== info.id))
  const nodeBefore = (id: string) => before.nodes.find(({ info }) => info.id === id)?.info
  return [
    ...machineEvents(before, after),
    ...after.nodes.flatMap(({ info }) => nodeEvents(nodeBefore(info.id), info)),
    ...removed.map(({ info }) => eventOf('node', 'info', `${info.id} was removed`, info.id)),
    ...clusterEvents(before, after),
  ]
}

function* clusterEvents(before: ClusterSnapshot, after: ClusterSnapshot): Generator<NewEvent> {
  if (before.paused !== after.paused)
    yield eventOf('cluster', 'info', after.paused ? 'Client traffic was paused' : 'Client traffic was resumed')
  const [oldWriter, writer] = [before, after].map(({ nodes }) => nodes.find(({ info }) => info.isWriter)?.info.id)
  if (oldWriter !== undefined && writer !== undefined && oldWriter !== writer) {
    const isPlanned = [...before.nodes, ...after.nodes].some(
      ({ info }) => info.id === oldWriter && (info.state === 'stopping' || (info.state === 'serving' && info.draining)),
    )
    yield isPlanned
      ? eventOf('cluster', 'info', `The pinned endpoint moved from ${oldWriter} to ${writer}`, writer)
      : eventOf('failover', 'warning', `The pinned endpoint failed over from ${oldWriter} to ${writer}`, writer)
  }
  const { leader, problem } = after.journal
  if (leader !== null && leader !== before.journal.leader)
    yield eventOf('cluster', 'info', `${leader} is the etcd leader`)
  if (problem === before.journal.problem) return
  yield problem === null
    ? eventOf('cluster', 'info', 'The journal is working again')
    : eventOf('cluster', 'critical', `Journal: ${problem}`)
}

function nodeEvents(before: NodeSnapshot['info'] | undefined, after: NodeSnapshot['info']): readonly NewEvent[] {
  const { id, state, draining, note } = after
  if (before === undefined) return [eventOf('node', 'info', `${id} was added`, id)]
  const events: NewEvent[] = []
  if (draining !== before.draining)
    events.push(eventOf('node', 'info', draining ? `${id} is draining` : `${id} accepts sessions again`, id))
  if (state === before.state) return events
  if (state === 'down' && before.state === 'stopping')
    return [...events, eventOf('node', 'info', `${id} has stopped`, id)]
  const [severity, description] = stateDescriptions[state]
  if (after.stopped) return [...events, eventOf('node', severity, `${id} was stopped by a command`, id)]
  const reason = note === null || severity === 'info' ? '' : `: ${note}`
  return [...events, eventOf(state === 'joining' ? 'rebuild' : 'node', severity, `${id} ${description}${reason}`, id)]
}

function machineEvents(before: ClusterSnapshot, after: ClusterSnapshot): readonly NewEvent[] {
  const events: NewEvent[] = []
  for (const { info, files } of after.machines) {
    const earlier = before.machines.find((machine) => machine.info.id === info.id)
    if (earlier === undefined) events.push(eventOf('machine', 'info', `${info.id} joined the cluster`))
    else if (earlier.info.state !== info.state) {
      const description = { up: 'is responding', away: 'is not responding', leaving: 'is being removed' }[info.state]
      events.push(eventOf('machine', info.state === 'away' ? 'critical' : 'info', `${info.id} ${description}`))
    }
    const backup = files?.backups.at(-1)
    if (backup !== undefined && earlier?.files !== undefined && backup.time > (earlier.files.backups.at(-1)?.time ?? 0))
      events.push(eventOf('backup', 'info', `A base backup at position ${backup.position} was taken on ${info.id}`))
  }
  for (const { info } of before.machines)
    if (after.machines.every((machine) => machine.info.id !== info.id))
      events.push(eventOf('machine', 'info', `${info.id} was removed`))
  return events
}
