/**
 * Verification: compares the schema and the rows of all nodes, and repairs the nodes that differ (ADR 85).
 *
 * One node coordinates a _run_ (coordinator.ts, run/). A run consists of _rounds_. In each, all nodes take a snapshot at the
 * same journal position and hash some tables under it (participant.ts, local-round.ts, scan/).
 *
 * Failure: no error in a run stops a node. Whatever could not be compared is reported as not checked. If the coordinator
 * dies, the other nodes release their snapshots when the round's lease expires, and a quarantined node is rebuilt.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { verifyCommandType, type VerifyOptions, type VerifyResponse } from '../../../core/verification.ts'
import { sqlFile, type Feature } from '../../feature-api.ts'
import { createCoordinator, type Coordinator } from './coordinator.ts'
import { openHistory } from './history.ts'
import { requestType, verifyCodec, type Request } from './messages.ts'
import { createParticipant } from './participant.ts'
import { createSchedule } from './schedule.ts'

type Fields = Readonly<Record<string, unknown>>

const invalid = (why: string): AllwriteError => new AllwriteError('configuration', `invalid request: ${why}`)

const optionTypes = { database: 'string', table: 'string', trust: 'number', amcheck: 'boolean', fast: 'boolean' }

const parseOptions = (fields: Fields): VerifyOptions => {
  for (const [name, value] of Object.entries(fields))
    if (!Object.entries(optionTypes).some(([known, type]) => known === name && typeof value === type))
      throw invalid(`"${name}" is unknown or has the wrong type`)
  if ('table' in fields && !('database' in fields)) throw invalid('"table" requires "database"')
  return fields
}

const executeCommand = async (coordinator: Coordinator, { action, ...fields }: Fields): Promise<VerifyResponse> => {
  if (action === 'start') return { run: await coordinator.start('manual', parseOptions(fields)), progress: 'starting' }
  const { run } = fields
  if (typeof run !== 'number' || (action !== 'poll' && action !== 'cancel')) throw invalid('the action is unknown')
  if (action === 'cancel') coordinator.cancel(run)
  return coordinator.poll(run)
}

export const verify: Feature = {
  sql: sqlFile('features/verify/schema.sql'),
  start(node) {
    const history = openHistory(node)
    const coordinator = createCoordinator(node, history)
    const schedule = createSchedule(node, history, coordinator)
    const participant = createParticipant(node, () => ({
      summary: history.summary,
      coordinates: coordinator.coordinates,
      schedules: schedule.isActive,
    }))
    node.peers.handle(requestType, (body) => participant.handle(body as Request))
    node.peers.handle(verifyCommandType, (body) => executeCommand(coordinator, body as Fields))
    node.order.watch(({ entry, position }) => {
      // The entries before this node's fence may come from the cluster that it was restored from.
      const message = entry.kind === 'note' && node.quarantine.isRunning() ? verifyCodec.decode(entry) : undefined
      if (message?.say === 'start') coordinator.onStart(position)
      if (message?.say !== 'result') return
      history.record(message.summary)
      participant.onRunEnded()
    })
    return {
      open(host) {
        participant.addDatabase(host)
        return {}
      },
      monitor: () => ({
        poll() {
          participant.rebuildIfAbandoned()
          // Housekeeping must not wait for other nodes.
          void schedule.poll()
          return Promise.resolve()
        },
        status: () => ({ verification: history.summary }),
      }),
    }
  },
}
