/**
 * Cluster slots: logical replication slots that belong to no node (ADR 120). A client of an endpoint creates them, by SQL or
 * on a replication connection. On a node's port, the same commands concern that server's own slots.
 *
 * A slot is a replicated row with its confirmed LSN (table.ts). That LSN names a place in the journal (labels.ts). Every node
 * keeps a copy of the slot in its server (manager.ts), and labels the records in its WAL (labeller.ts). A reader can
 * therefore decode any node's WAL (reader.ts), and show the same stream (translator.ts).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { firstDatabase } from '../../../core/ids.ts'
import {
  agentRole,
  moveBuiltinSql,
  postgresError,
  slotCopyPrefix,
  sqlFile,
  type Feature,
  type ServingHooks,
  type ServingHost,
} from '../../feature-api.ts'
import { slotService } from './contract.ts'
import { SlotManager } from './manager.ts'
import { SlotOperations } from './operations.ts'
import { SlotCommands } from './replication.ts'
import { SqlCalls, type SqlCall } from './sql-calls.ts'
import { SlotState, stateFileName } from './state.ts'

/** The first word of a backend's request, and the type of the local peer request as which it arrives (features/activity). */
const request = 'slots'

interface BackendRequest {
  readonly role: string
  /** The backend's PID, and the call as hexadecimal JSON. */
  readonly words: readonly string[]
}

const replacedFunctions = [
  ['pg_create_logical_replication_slot', 'name, name, boolean, boolean, boolean'],
  ['pg_drop_replication_slot', 'name'],
  ['pg_replication_slot_advance', 'name, pg_lsn'],
] as const

/** Replaces the functions that consume a slot's changes, or those that peek at them. */
const pollSql = (verb: string): string[] => [
  ...[
    { name: verb, type: 'text', isBinary: 'false', data: 'allwrite.change_text(c.data)' },
    { name: `${verb}_binary`, type: 'bytea', isBinary: 'true', data: 'c.data' },
  ].flatMap((values) => [
    moveBuiltinSql(`pg_logical_slot_${values.name}_changes`, 'name, pg_lsn, integer, text[]'),
    sqlFile('features/slots/poll.sql', { verb, ...values }),
  ]),
  sqlFile('features/slots/node-poll.sql', { verb }),
]

/** The SQL calls of each session, by its backend's PID. */
type Callers = Map<number, SqlCalls>

async function executeCall(callers: Callers, { role, words: [pid, call = ''] }: BackendRequest): Promise<unknown> {
  const calls = callers.get(Number(pid))
  if (role !== agentRole || calls === undefined)
    throw new AllwriteError('configuration', 'only the slot functions can use slots')
  try {
    return { value: await calls.execute(Number(pid), JSON.parse(Buffer.from(call, 'hex').toString()) as SqlCall) }
  } catch (thrown) {
    calls.end(Number(pid))
    const { sqlState, message, detail, hint } = postgresError(thrown)
    return { state: sqlState, message, detail, hint }
  }
}

async function serve(
  host: ServingHost,
  manager: SlotManager,
  state: SlotState,
  callers: Callers,
): Promise<ServingHooks> {
  if (host.database === firstDatabase) await manager.serveFirstDatabase(host)
  const service = new SlotOperations(host, manager).service(() => state.publish())
  const calls = new SqlCalls(host, manager, state, service)
  return {
    service: slotService.provide(service),
    upcalls({ pid }) {
      callers.set(pid, calls)
      const closed = (): void => {
        callers.delete(pid)
        calls.end(pid)
        service.leave(pid)
      }
      return [{ handleNotice: () => false, idle: () => calls.end(pid), closed, conditions: [] }]
    },
  }
}

export const slots: Feature = {
  builtinSql: [
    ...replacedFunctions.map(
      ([name, args]) =>
        `${moveBuiltinSql(name, args)} GRANT EXECUTE ON FUNCTION allwrite.raw_${name}(${args}) TO PUBLIC;`,
    ),
    sqlFile('features/slots/schema.sql', { request, stateFileName, slotCopyPrefix }),
    ...['get', 'peek'].flatMap(pollSql),
    ...['', '_insert', '_flush'].map((kind) => sqlFile('features/slots/current-lsn.sql', { kind })),
  ].join(''),
  start(node) {
    const manager: SlotManager = new SlotManager(node, () => state.followSlots())
    const state = new SlotState(node, manager)
    const callers: Callers = new Map()
    node.peers.handle(request, (body) => executeCall(callers, body as BackendRequest))
    return {
      monitor: () => ({
        poll: async () => manager.poll(),
        status: () => (manager.slots.length === 0 ? {} : { slots: state.status() }),
      }),
      open(host) {
        manager.labeller.open(host)
        return {
          startCommands: async (resumed) => (resumed && host.database === firstDatabase ? manager.resume() : undefined),
          serve: (serving) => serve(serving, manager, state, callers),
        }
      },
    }
  },
  inThread: (host) => ({ replication: (session) => new SlotCommands(host, session) }),
}
