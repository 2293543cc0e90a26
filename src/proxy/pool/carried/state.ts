/**
 * Reads the state that a session takes to another node (node/catalog/sql/session/movable-state.sql).
 *
 * @module
 */
import type { InternalResponse } from '../messages/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { restoreStateError } from '../errors.ts'
import { askPastCancels } from '../state/read-state.ts'

/** Commands in the client's encoding, by what they create. */
export type Commands = ReadonlyMap<string, Buffer>

export interface MovableState {
  readonly listens: Commands
  readonly prepares: Commands
  readonly locks: ReadonlySet<string>
}

/** Runs one of the pool's own statements. @throws ConnectionLost; AllwriteError if it fails */
export async function run(server: ServerConnection, sql: string | Buffer): Promise<InternalResponse['rows']> {
  const { error, rows } = await (typeof sql === 'string' ? askPastCancels(server, sql) : server.runSingle(sql))
  if (error) throw restoreStateError(error.message)
  return rows
}

const bytesOf = (hex: string | null | undefined): Buffer => Buffer.from(hex ?? '', 'hex')

const untranslatableCharacter = '22P05'

/** Returns undefined if the client's encoding lacks a character of a command. @throws as {@link run} */
export async function readMovableState(server: ServerConnection): Promise<MovableState | undefined> {
  const { error, rows } = await askPastCancels(server, 'SELECT * FROM allwrite.movable_state()')
  if (error?.sqlState === untranslatableCharacter) return undefined
  if (error) throw restoreStateError(error.message)
  const of = (wanted: string) => rows.filter(([kind]) => kind === wanted)
  const commandsOf = (kind: string): Commands =>
    new Map(of(kind).map(([, command, identity]) => [bytesOf(identity).toString('latin1'), bytesOf(command)]))
  return {
    listens: commandsOf('listen'),
    prepares: commandsOf('prepare'),
    locks: new Set(of('lock').map(([, lock]) => lock ?? '')),
  }
}
