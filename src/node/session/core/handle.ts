/**
 * The part of a session that features may use. `Core` implements it, and documents each member.
 *
 * A feature can run statements in the client's transaction, end a transaction that it opened, and send messages to the
 * client. It cannot change the transaction state directly, or intervene in a commit or an abort.
 *
 * @module
 */
import type { TextEncoding } from '../../../wire/pgwire/messages.ts'
import type { ClientInput } from '../../../login/client-input.ts'
import type { Conflict, TableReservation } from '../../contract.ts'
import type { HookLists } from '../../util/hooks.ts'
import type { Channel, RoundTripResult } from '../backend/channel.ts'
import type { SettingsCache } from '../backend/settings-cache.ts'
import type { SessionHooks } from './hooks.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import type { SessionOptions } from './session-options.ts'
import type { EndResult, Transaction, TransactionState } from './state.ts'
import type { Request } from './request.ts'

export interface SessionHandle {
  readonly options: Pick<
    SessionOptions,
    'nodeApi' | 'user' | 'log' | 'journalSecret' | 'classify' | 'catalogFacts' | 'catalogState' | 'schemaChangedAt'
  >
  readonly backendPid: number
  readonly encoding: TextEncoding
  readonly hooks: Pick<HookLists<SessionHooks>, 'remedyOf'>
  readonly state: TransactionState
  readonly work: Transaction
  readonly reservation: TableReservation
  readonly settings: Pick<SettingsCache, 'reported' | 'mayBeReplica'>
  readonly input: Pick<ClientInput, 'left'>
  readonly out: Pick<BufferedOutput, 'push' | 'flush' | 'report'>
  readonly channel: Pick<Channel, 'undefer'>
  readonly request: Pick<Request, 'hasDdl' | 'hasSkippedCommand' | 'lastTransaction' | 'onCancel' | 'waitsFor'>
  call(name: string, args: readonly string[]): Promise<RoundTripResult>
  show(name: string): Promise<RoundTripResult>
  runHidden(sql: string): Promise<RoundTripResult>
  openImplicit(): Promise<void>
  recordEarlyPosition(): void
  rollbackImplicit(): Promise<void>
  failTransaction(): Promise<void>
  end(): Promise<EndResult>
  aborted(): Promise<Conflict | undefined>
  assertAlive(): void
}
