/**
 * Reads the state that a session takes to another node (node/catalog/sql/session/movable-state.sql).
 *
 * @module
 */
import type { InternalResponse } from '../connections/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { restoreStateError } from '../errors.ts'

export interface HeldLock {
  /** The lock's space and key, as SQL arguments. */
  readonly id: string
  readonly isShared: boolean
}

export interface MovableState {
  /** Commands, in the client's encoding. */
  readonly listens: readonly Buffer[]
  readonly prepares: readonly { readonly command: Buffer; readonly identity: string }[]
  readonly locks: readonly HeldLock[]
  /** Equal on two connections that have the same state. */
  readonly identities: readonly string[]
}

/** Runs one of the pool's own statements. @throws ConnectionLost; AllwriteError if it fails */
export async function run(server: ServerConnection, sql: string | Buffer): Promise<InternalResponse['rows']> {
  const { error, rows } = await (typeof sql === 'string' ? server.runInternal(sql) : server.runSingle(sql))
  if (error) throw restoreStateError(error.message)
  return rows
}

type Row = InternalResponse['rows'][number]
const commandOf = ([, hex]: Row): Buffer => Buffer.from(hex ?? '', 'hex')
const identityOf = ([kind, , identity]: Row): string => `${kind} ${identity}`

export async function readMovableState(server: ServerConnection): Promise<MovableState> {
  const rows = await run(server, 'SELECT * FROM allwrite.movable_state()')
  const of = (wanted: string) => rows.filter(([kind]) => kind === wanted)
  return {
    listens: of('listen').map(commandOf),
    prepares: of('prepare').map((row) => ({ command: commandOf(row), identity: identityOf(row) })),
    locks: of('lock').map(([, id, identity]) => ({
      id: id ?? '',
      isShared: identity?.endsWith(' ShareLock') === true,
    })),
    identities: rows.map(identityOf).toSorted(),
  }
}
