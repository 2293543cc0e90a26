/**
 * The calls between the agent's main thread and a session thread (docs/design/threads.md). A session thread logs clients
 * in and runs their sessions. The main thread owns everything that sessions share: capture, certification, the commit
 * order, the catalog and the agent's own connections.
 *
 * Each side serves one object for each of three scopes:
 *
 *                 main thread        session thread
 *     node        NodeService        ThreadControl
 *     database    DatabaseService    DatabaseControl
 *     session     SessionService     SessionControl
 *
 * @module
 */
import type { AwsConfig } from '../../aws/config.ts'
import type { AgentWait } from '../../core/activity/load.ts'
import type { AllwriteError } from '../../core/errors.ts'
import type { NodeId } from '../../core/ids.ts'
import type { ClusterSecrets } from '../../core/secrets.ts'
import type { TlsFiles } from '../../login/tls.ts'
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import type {
  ClientDescription,
  Conflict,
  NodeApi,
  Outcome,
  Participant,
  ReservationTerms,
  ReservedScope,
  Submission,
  SerializableStep,
} from '../contract.ts'
import type { SessionHost } from '../feature.ts'
import type { ReplicationOptions } from '../replication/relay.ts'
import type { FunctionOids } from '../session/backend/functions.ts'
import type { ProcedureServices } from '../session/procedures/services.ts'
import type {
  PoolServices,
  RegionCalls,
  RegionServices,
  Session,
  SessionOptions,
  UpcallRelay,
} from '../session/core/session-options.ts'
import type { CatalogFacts, QueryEffects } from '../statement/contract.ts'
import type { Query } from '../util/query.ts'
import type { Crash } from '../server/crash.ts'

/** The names of the services and socket destinations. A database or a session is named by a number that is never reused. */
export const names = {
  node: 'node',
  log: 'log',
  throttle: 'throttle',
  clients: 'clients',
  direct: 'direct',
  http: 'http',
} as const

export const featureServiceName = (database: number, feature: string): string => `${feature} ${database}`

export interface ThreadOptions {
  readonly node: NodeId
  readonly host: string
  readonly port: number
  /** The cluster's first database. */
  readonly database: string
  readonly sessionsMax: number
  readonly agentSecret: string
  readonly tls: TlsFiles | undefined
  readonly hbaFile: string
  readonly serverLogFile: string
  readonly socketPath: string
  readonly pidOffset: number
  /** The memory of the NodeNumbers. */
  readonly memory: SharedArrayBuffer
}

/** The node's slowly changing state, which a thread caches briefly. */
export interface Health extends Pick<NodeApi, 'paused' | 'isSecondary' | 'isCutOff'> {
  /** True if the journal must show which statement changed each row. */
  readonly keepsHistory: boolean
}

export interface SessionRequest {
  readonly database: string
  readonly user: string
  readonly backendPid: number
  readonly pooled: string | undefined
  readonly reader: boolean
  readonly replication: boolean
  /** Set for a session of a pinned endpoint. */
  /** The pinned writer's epoch, if the client connected through a pinned endpoint. */
  readonly epoch: number | undefined
}

export interface OpenedSession {
  readonly session: number
  readonly database: number
  /** The memory of the SharedStatus. */
  readonly memory: SharedArrayBuffer
}

export interface NodeService
  extends
    Pick<NodeApi, 'whenApplied' | 'waitBrieflyFor' | 'catchUp'>,
    Pick<RegionServices, 'readLatest'>,
    Pick<SessionHost, 'databaseResult'>,
    Pick<SessionOptions, 'committed'>,
    Pick<ReplicationOptions, 'pluginOf' | 'admitSlot'> {
  health(): Health
  isServing(): boolean
  isDrained(): boolean
  secrets(): ClusterSecrets
  awsConfig(): AwsConfig | undefined
  delegateLogin(role: string): Promise<string>
  readonly queryRoles: Query
  readonly queryTickets: Query
  enterDatabase(name: string): Promise<boolean>
  isReadOnly(user: string, database: string): boolean
  requirePinned(epoch: number): Promise<void>
  /** Passes a client's cancel request to the thread or node of its session. */
  cancel(pid: number, secret: Buffer): Promise<void>
  cancelBackend(pid: number): Promise<void>
  terminateBackend(pid: number): Promise<void>
  isServerReady(): Promise<boolean>
  findCrash(): Promise<Crash | undefined>
  /** Makes pools close their idle connections to a database, until the signal aborts. */
  clearPools(database: string, until: AbortSignal): Promise<void>
  /** Asks pools to close the connections that have no client, because a login has hit a connection limit. */
  reportShortage(): void
  /** Returns undefined if the database has been closed since the login. */
  openSession(request: SessionRequest): OpenedSession | undefined
}

export interface ThreadControl {
  cancel(pid: number, secret: Buffer): Promise<void>
  /** Reloads pg_hba.conf. */
  reload(): Promise<void>
  /** Ends the logins in progress, and rejects later ones. */
  stopLogins(): Promise<void>
}

type CatalogFlag = 'hasCodedTypes' | 'hasUserOperators' | 'hasUserCasts'
export type CatalogLookup = Exclude<keyof CatalogFacts, CatalogFlag | 'effectsOf'>

export interface CatalogSummary extends Pick<CatalogFacts, CatalogFlag> {
  readonly hasDeferrable: boolean
  readonly foldsContext: boolean
}

export interface DatabaseService extends Pick<NodeApi, 'discardNonce' | 'countRetry' | 'countAbort'> {
  /** Returns the memory of the DatabaseNumbers. */
  memory(): SharedArrayBuffer
  catalog(): CatalogSummary
  lookUp(lookup: CatalogLookup, names: readonly (string | undefined)[]): boolean
  /** @param query a parse tree as JSON, which may be too deep to be copied otherwise */
  effectsOf(query: string): QueryEffects | undefined
  readonly functionOid: FunctionOids
  readonly query: Query
  readonly controlQuery: Query
  /** Runs a constant query once for each version of the catalog, however many threads ask. */
  readonly catalogQuery: Query
  /** Returns nonces for which the capture stream is already watching. */
  issueNonces(count: number): string[]
  watchNonce(nonce: string): string
  readonly areProceduresCurrent: ProcedureServices['areCurrent']
  readonly renewCopy: ProcedureServices['renewCopy']
}

export interface DatabaseControl {
  /** The schema epoch stays odd, and the DDL does not count as applied, until every thread has returned. */
  catalogChanged(summary: CatalogSummary): void
  close(): void
}

/** A submission without its functions. The main thread adds the role and the conditions. */
export interface SubmitRequest extends Pick<
  Submission,
  'nonce' | 'early' | 'late' | 'locks' | 'keepsState' | 'isUncounted' | 'isPaused' | 'batch'
> {
  readonly beganMs: number
  /** The schema epoch in which `isSchemaStable` has returned true. In any other, the session must be asked again. */
  readonly stableIn: number | undefined
}

/** Number 0 is the reservation of the session's transaction, which the main thread may also add tables to. */
export type ReservationNumber = number

export interface SessionService extends PoolServices, RegionCalls {
  /** Reports that the SessionControl is being served. */
  started(): void
  submit(request: SubmitRequest): Promise<Outcome>
  /** @param upcall identifies the upcall in the calls that it causes */
  handleNotice(notice: ErrorFields, upcall: number): boolean
  upcallState(): Pick<UpcallRelay, 'readsFrom' | 'hasConditions'>
  backendIdle(): void
  transactionEnded(): void
  backendClosed(): void
  /** Returns true if the caller must wait for `whenReserved`. */
  reserve(number: ReservationNumber, tables: ReservedScope, terms: ReservationTerms): boolean
  whenReserved(number: ReservationNumber): Promise<void> | undefined
  waitForMigrations(number: ReservationNumber): Promise<void> | undefined
  isExhausted(number: ReservationNumber): boolean
  release(number: ReservationNumber): void
  /** Returns the registration's token. */
  registerProcedure(pool: string): Promise<string>
  endProcedure(): Promise<void> | undefined
  closeProcedure(): Promise<void> | undefined
  clientClosed(): void
  /** Reports that the session can no longer be committed or aborted. */
  unregister(): void
  /** No call to the SessionControl follows the result. */
  close(): void
}

/** The commands that have no result. A replication connection ends on `drop`, `leave` and `end`, and ignores the others. */
export type SessionCommand = keyof Pick<
  Session,
  'drop' | 'abandon' | 'leave' | 'end' | 'blocksDatabaseCommand' | 'reportOldDefaults' | 'reportShortage'
>

export interface ClientControl extends Pick<Session, 'cancelWait'> {
  command(command: SessionCommand): void
  /** @param commitWait what the session's submitted transaction is waiting for */
  describe(commitWait: AgentWait | undefined): Promise<ClientDescription>
}

export interface SessionControl extends ClientControl, Required<Pick<Participant, 'commit' | 'endFor' | 'answered'>> {
  /**
   * Aborts the transaction if it began no later than `askedMs`. Returns `crossed`, and does nothing, if a submission is on
   * its way to the main thread, which must withdraw it first.
   * @param submissions the number of this session's submissions that the main thread has received
   */
  abort(conflict: Conflict, askedMs: number, submissions: number): Promise<void> | 'crossed' | undefined
  isSchemaStable(): boolean | Promise<boolean>
  runStep(step: SerializableStep): boolean | Promise<boolean>
  /** Both reject the step or the call if the upcall has ended, for example by a cancel. */
  handleCommitStep(upcall: number, words: readonly string[]): boolean | Promise<boolean>
  admitExternalCall(upcall: number, call: string, repeatable: boolean): AllwriteError | undefined
  surrenderLocks(): Promise<void>
  /** Reports that the main thread has added tables to reservation 0. */
  reserved(): void
}
