/**
 * A client's login, from its first byte to a session with its own backend. The order of steps and the error texts
 * follow PostgreSQL (backend_startup.c, auth.c, auth-sasl.c, postinit.c), so that clients and users see familiar
 * behaviour.
 *
 * Contract: {@link login} takes an accepted socket. On success it returns a {@link SessionStart} with both sockets
 * paused, no data listeners left, and any bytes that were read ahead. The caller must add its own `error` and `close`
 * listeners in the same tick. Otherwise it returns undefined: the client has its response, and its socket is closed or
 * closing.
 *
 * Failure cases: bad or missing input ends only that client's connection. An unauthenticated client holds bounded
 * resources: one socket and {@link unreadBytesMax} plus one chunk of memory, for at most {@link
 * LoginContext.deadlineMs}.
 *
 * @module
 */
import type { Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { AllwriteError, assert, InvariantError } from '../../../core/errors.ts'
import { errorResponse, fieldsOfError } from '../../../wire/pgwire/errors.ts'
import { agentGreeting } from '../../../wire/pgwire/agent-greeting.ts'
import {
  backendKeyData,
  negotiateProtocolVersion,
  parameterStatus,
  readyForQueryIdle,
} from '../../../wire/pgwire/login-messages.ts'
import { parseVerifier, sha256, type ScramKeys } from '../../../wire/pgwire/scram.ts'
import type { StartupMessage } from '../../../wire/pgwire/startup.ts'
import { connectBackend } from '../../session/backend/connect.ts'
import type { Backend, BackendOptions } from '../../session/backend/connect.ts'
import { attestationVerifier, attestsExternalLogin } from '../../../login/attestation.ts'
import { LoginAudit, type AuditLog, type Proof } from '../../../login/audit.ts'
import { passwordFailure } from '../../../login/authenticate.ts'
import { ClosedError } from '../../../login/byte-reader.ts'
import { identifyClient, type Admission } from '../../../login/identify.ts'
import { verifyProxyToken, proxyRole, proxyTokenParameter } from '../../../login/proxy-token.ts'
import { presentedReceipt, receiptName, signReceipt, verifyReceipt } from '../../../login/receipt.ts'
import { passCancel } from './cancel.ts'
import type { CancelRegistry } from './cancel.ts'
import { catchUpBriefly } from '../../session/transaction/retry.ts'
import { closeChannel, openChannel, readOpening } from '../../../login/login-channel.ts'
import type { Channel } from '../../../login/login-channel.ts'
import type { NodeApi } from '../../contract.ts'
import { poolParameter, parseStartupSettings } from '../../session/backend/startup-settings.ts'
import { ticketSetting } from './tickets.ts'
import type { IssueTicket } from './tickets.ts'
import type { TlsSource } from '../../../login/tls.ts'

export type { LookupRole, RoleRecord } from '../../../login/authenticate.ts'

/** A rejected login, for the log. It never contains a secret. */
export interface RejectedLogin {
  readonly error: AllwriteError
  readonly user: string | undefined
  /** True for a connection of the cluster's own processes, which the audit trail omits. */
  readonly vouched: boolean
}

export interface LoginContext extends Admission {
  /** Returns the keys that authenticate this cluster's proxies. There are two during a rotation. */
  readonly vouchKeys: () => readonly Buffer[]
  /** Returns the keys of receipts, the current one first. Without them, the node neither issues nor accepts receipts. */
  readonly receiptKeys?: () => readonly Buffer[]
  /** Makes the server accept the returned password for the role. Without it, only the role's SCRAM keys open a backend. */
  readonly delegateLogin?: (user: string) => Promise<string>
  readonly nodeApi: Pick<NodeApi, 'serving' | 'applied' | 'catchUp' | 'isCutOff'>
  /** Returns true if the node is draining and admits no new sessions. */
  readonly drained: () => boolean
  /** Unix socket of the local server: `<directory>/.s.PGSQL.<port>`. */
  readonly socketPath: string
  /**
   * Prepares a database for a session. Returns false if it does not exist. @throws AllwriteError if it is currently
   * unavailable
   */
  readonly enterDatabase: (name: string) => Promise<boolean>
  /** Returns the default of `default_transaction_read_only` for a role in a database. Without it, the default is off. */
  readonly isReadOnly?: (user: string, database: string) => boolean
  /** Internal roles that clients may not log in as. */
  readonly reservedRoles: ReadonlySet<string>
  readonly tls?: TlsSource
  readonly tlsRequired?: boolean
  readonly cancels: CancelRegistry
  /** Issues a ticket that proves to the local server that a login comes from the agent. */
  readonly issueTicket: IssueTicket
  /** Takes a session slot for the lifetime of `socket`, after authentication. Returns false if none is free. */
  readonly admit: (socket: Socket) => boolean
  /** Takes a replication connection slot for the lifetime of `socket`. Returns false if none is free. */
  readonly admitReplication: (socket: Socket) => boolean
  /** @throws AllwriteError 57P03 unless this node is the pinned writer in that epoch */
  readonly requirePinned: (epoch: number) => Promise<void>
  /** Takes over an HTTP connection, with all of its bytes still unread. */
  readonly onHttp: (socket: Socket) => void
  /** Answers the request for a direct connection, and returns that connection. Without it, the request is refused. */
  readonly grantDirect?: ((tunnel: Socket) => Promise<Socket>) | undefined
  /** How long a login may take (authentication_timeout). */
  readonly deadlineMs: number
  readonly auditLog?: AuditLog
  readonly onRefused?: (refusal: RejectedLogin) => void
  /** Aborted when the listener closes, which ends logins in progress. */
  readonly signal?: AbortSignal
}

/** A new session. The client has been sent its first ReadyForQuery, and the backend is idle. */
export interface SessionStart {
  readonly client: Socket | TLSSocket
  /** Bytes that the client sent after its last login message. */
  readonly clientLeftover: Buffer
  readonly backend: Socket
  readonly backendLeftover: Buffer
  readonly backendPid: number
  readonly backendSecret: Buffer
  /** The process id that the client knows. */
  readonly clientPid: number
  readonly user: string
  readonly database: string
  /** The parameters reported to the client, by name. */
  readonly parameters: Map<string, string>
  /** The client's requested `default_transaction_read_only`. On the backend it is always on (the read-only guard). */
  readonly requestedReadOnly: boolean
  readonly replicaRole: boolean
  /** Set if the client is a pool: see {@link parseStartupSettings}. */
  readonly pooled: string | undefined
  /** True if one of the cluster's own processes has opened the connection. */
  readonly vouched?: boolean
  /** True if the client connected through a reader endpoint. */
  readonly reader: boolean
  /** True if the backend is a WAL sender. */
  readonly replication: boolean
  /** The pinned writer's epoch, if the client connected through a pinned endpoint. */
  readonly epoch: number | undefined
  /** 0, 1 or 2: protocol 3.x on the client's side; the backend's side is always 3.0. */
  readonly protocolMinor: number
  /** `address:port`. */
  readonly clientAddress: string
  /** Replaces the handler for this client's CancelRequest. The initial handler cancels the backend. */
  readonly setCancel: (cancel: () => Promise<void>) => void
}

export const login = async (accepted: Socket, context: LoginContext): Promise<SessionStart | undefined> => {
  const clientAddress = `${accepted.remoteAddress ?? '?'}:${accepted.remotePort ?? 0}`
  const channel = openChannel(accepted)
  let user: string | undefined
  let vouched = false
  const log: AuditLog = (fields, message) => void (vouched || context.auditLog?.(fields, message))
  const audit = new LoginAudit(log, 'node', accepted.remoteAddress, accepted.remotePort)
  let closed = false
  const close = (error?: AllwriteError): void => {
    if (closed) return
    closed = true
    if (error) {
      audit.failed(error)
      context.onRefused?.({ error, user, vouched })
    }
    closeChannel(channel, error && errorResponse(fieldsOfError(error, 'FATAL')))
  }
  // As in PostgreSQL, send no error before the start-up message: the peer may not speak the protocol.
  const timer = setTimeout(() => {
    const error = new AllwriteError('cancelled', 'canceling authentication due to timeout')
    if (user === undefined) accepted.destroy()
    else close(error)
  }, context.deadlineMs)
  const stop = (): void => {
    accepted.destroy()
  }
  context.signal?.addEventListener('abort', stop)
  if (context.signal?.aborted) stop()

  try {
    const opening = await readOpening(channel, context.tls)
    if (opening.kind === 'http') {
      closed = true
      accepted.unshift(channel.reader.release())
      context.onHttp(accepted)
      return undefined
    }
    if (opening.kind === 'direct' && context.grantDirect && !channel.secure) {
      channel.reader.release()
      return await loginDirectly(accepted, await context.grantDirect(accepted), context)
    }
    if (opening.kind === 'cancel') await context.cancels.cancel(opening.pid, opening.secret)
    if (opening.kind !== 'startup') {
      close()
      return undefined
    }
    user = opening.user
    vouched = isOfProxy(opening, context)
    audit.named(opening, channel.secure)
    const session = await startSession(accepted, channel, opening, context, { clientAddress, vouched, audit })
    if (closed) {
      session.backend.destroy()
      return undefined
    }
    audit.acceptedUntilClose(accepted)
    return session
  } catch (error) {
    if (error instanceof InvariantError) throw error
    audit.failed(error)
    close(error instanceof ClosedError ? undefined : refusalOf(error))
    return undefined
  } finally {
    clearTimeout(timer)
    context.signal?.removeEventListener('abort', stop)
  }
}

/**
 * The proxy closes the tunnel of a session, once it has read the session's last message.
 */
async function loginDirectly(tunnel: Socket, direct: Socket, context: LoginContext): Promise<SessionStart | undefined> {
  const closeTunnel = (): void => void tunnel.destroy()
  direct.once('close', closeTunnel)
  const session = await login(direct, { ...context, grantDirect: undefined, onHttp: (socket) => socket.destroy() })
  if (session !== undefined) direct.off('close', closeTunnel)
  return session
}

// Unexpected errors go only to the log. An unauthenticated client must learn nothing from them.
const refusalOf = (error: unknown): AllwriteError =>
  error instanceof AllwriteError
    ? error
    : new AllwriteError('internal', 'internal error during login', { cause: error })

interface AuthenticatedClient {
  readonly oid: number
  readonly keys: ScramKeys
  /** False if the client has presented a receipt or attestation keys. */
  readonly hasCurrentKeys: boolean
}

interface Attempt {
  readonly clientAddress: string
  readonly vouched: boolean
  readonly audit: LoginAudit
}

const startSession = async (
  accepted: Socket,
  channel: Channel,
  startup: StartupMessage,
  context: LoginContext,
  { clientAddress, vouched, audit }: Attempt,
): Promise<SessionStart> => {
  const { user, minor } = startup
  if (startup.negotiate) channel.socket.write(negotiateProtocolVersion(minor, startup.unknownOptions))
  checkNode(channel, user, context)
  if (user === proxyRole && !vouched) throw reserved(user)
  // A role, password or database whose change was acknowledged on another node must already be in effect here.
  await catchUpBriefly(context.nodeApi, channel.reader.gone)
  const { client, receipt, ...proof } = await identify(channel, startup, accepted.remoteAddress ?? '', vouched, context)
  audit.authenticated(proof)
  try {
    if (!context.admit(accepted))
      throw new AllwriteError('unavailable', 'sorry, too many clients already', { sqlState: '53300' })
    await checkDatabase(startup.database, context)
    const { binding } = channel
    const reader = binding?.kind === 'reader'
    const {
      settings,
      requestedReadOnly: asked,
      pooled,
      replication,
    } = parseStartupSettings(startup, context.isReadOnly?.(user, startup.database))
    const requestedReadOnly = reader || asked
    if (replication && !context.admitReplication(accepted))
      throw new AllwriteError('unavailable', 'too many replication connections already', { sqlState: '53300' })
    const epoch = binding?.kind === 'pinned' ? binding.epoch : undefined
    if (epoch !== undefined) await context.requirePinned(epoch)
    const backend = await openBackend(context, client, {
      socketPath: context.socketPath,
      user,
      database: startup.database,
      settings,
      signal: channel.reader.gone,
    })
    const cancel = (): Promise<void> => passCancel({ path: context.socketPath }, backend.pid, backend.secret)
    const key = context.cancels.open(minor, cancel)
    accepted.once('close', key.close)
    if (accepted.destroyed) key.close()

    const parameters = reported(backend, requestedReadOnly)
    if (pooled !== undefined)
      for (const [name, value] of agentGreeting(context.nodeApi.applied())) parameters.set(name, value)
    channel.socket.write(
      Buffer.concat([
        backend.notices,
        ...[...parameters].map(([name, value]) => parameterStatus(name, value)),
        ...(receipt === undefined ? [] : [parameterStatus(receiptName, receipt)]),
        backendKeyData(key.pid, key.secret),
        readyForQueryIdle(),
      ]),
    )
    return {
      client: channel.socket,
      clientLeftover: channel.reader.release(),
      backend: backend.socket,
      backendLeftover: backend.leftover,
      backendPid: backend.pid,
      backendSecret: backend.secret,
      clientPid: key.pid,
      user,
      database: startup.database,
      parameters,
      requestedReadOnly,
      replicaRole: settings.some(([name]) => name === 'session_replication_role'),
      pooled,
      vouched,
      reader,
      replication,
      epoch,
      protocolMinor: minor,
      clientAddress,
      setCancel: key.setCancel,
    }
  } finally {
    client.keys.clientKey.fill(0)
  }
}

/**
 * Authenticates the client, and issues a receipt if a pool asks for one. If the pool presents a receipt for the same role, it
 * must prove the keys of the receipt's verifier instead of the current one (ADR 96).
 */
const identify = async (
  channel: Channel,
  startup: StartupMessage,
  address: string,
  vouched: boolean,
  context: LoginContext,
): Promise<Proof & { readonly client: AuthenticatedClient; readonly receipt: string | undefined }> => {
  const { user } = startup
  const presented = vouched ? presentedReceipt(startup.settings) : undefined
  const receiptKeys = presented === undefined ? [] : (context.receiptKeys?.() ?? [])
  const earlier = verifyReceipt(receiptKeys, user, presented ?? '')
  const { keys, role, ...proof } = await identifyClient(channel, startup, address, vouched, {
    ...context,
    async lookupRole(name) {
      const found = await context.lookupRole(name)
      return found && found.oid === earlier?.oid ? { ...found, verifier: earlier.verifier } : found
    },
  })
  assert(role !== undefined, 'only an existing role is authenticated')
  const { oid } = role
  const isMatch = parseVerifier(role.verifier ?? '')?.storedKey.equals(sha256(keys.clientKey)) === true
  const isAttested = attestsExternalLogin(context.sealKey, keys)
  const verifier = isAttested ? attestationVerifier(context.sealKey, 'external') : role.verifier
  const [key] = receiptKeys
  return {
    ...proof,
    client: { oid, keys, hasCurrentKeys: isMatch && oid !== earlier?.oid },
    receipt: key && verifier !== null ? signReceipt(key, user, { oid, verifier }) : undefined,
  }
}

const unavailable = (cause: unknown): never => {
  throw new AllwriteError('unavailable', "this node's PostgreSQL server is not available", { cause })
}

/** Logs in with the client's keys if the server accepts them, and otherwise by a delegated login (ADR 32). */
const connectAsRole = async (
  { delegateLogin, lookupRole }: LoginContext,
  { oid, keys, hasCurrentKeys }: AuthenticatedClient,
  options: Omit<BackendOptions, 'credentials'>,
): Promise<Backend> => {
  const { user } = options
  if (delegateLogin === undefined) return connectBackend({ ...options, credentials: { kind: 'keys', ...keys } })
  let isDelegated = false
  const plainPassword = (): Promise<string> => {
    isDelegated = true
    return delegateLogin(user).catch(unavailable)
  }
  const connect = (): Promise<Backend> =>
    connectBackend({ ...options, credentials: { kind: 'keys', ...keys, plainPassword } })
  if (!hasCurrentKeys) await plainPassword()
  const backend = await connect().catch((thrown: unknown) => {
    // The password has changed since the client was checked.
    if (thrown instanceof AllwriteError && thrown.sqlState === '28P01') return plainPassword().then(connect)
    throw thrown
  })
  try {
    // A delegated login proves no keys to the server, so it would also admit a new role of the same name.
    if (!isDelegated || (await lookupRole(user).catch(unavailable))?.oid === oid) return backend
    throw passwordFailure(user, undefined, 'scram-sha-256')
  } catch (thrown) {
    backend.socket.destroy()
    throw thrown
  }
}

/**
 * Opens the backend with a single-use ticket. The client can read the ticket, so it is revoked before the client's
 * first statement.
 */
const openBackend = async (
  context: LoginContext,
  client: AuthenticatedClient,
  options: Omit<BackendOptions, 'credentials'>,
): Promise<Backend> => {
  const ticket = await context.issueTicket().catch(unavailable)
  // The last value of a setting wins, so a ticket supplied by the client is ignored.
  const settings = [...(options.settings ?? []), [ticketSetting, ticket.text] as const]
  let backend: Backend
  try {
    backend = await connectAsRole(context, client, { ...options, settings })
  } catch (error) {
    await ticket.voided().catch(unavailable)
    throw error
  }
  await ticket.voided().catch((cause: unknown) => {
    backend.socket.destroy()
    unavailable(cause)
  })
  return backend
}

const checkNode = (channel: Channel, user: string, context: LoginContext): void => {
  if (context.drained())
    throw new AllwriteError('unavailable', 'this node is drained and does not accept connections', {
      hint: 'Connect to the cluster endpoint, or run "allwrite undrain" to make the node accept connections again.',
    })
  if (!context.nodeApi.serving)
    throw new AllwriteError('unavailable', 'the database system is not yet accepting connections', {
      detail: 'This node has not caught up with its cluster.',
    })
  if (context.tlsRequired && !channel.secure)
    throw new AllwriteError('protocol', 'this server accepts only TLS connections', {
      sqlState: '28000',
      hint: 'Connect with sslmode=require or stronger.',
    })
  if (context.reservedRoles.has(user)) throw reserved(user)
}

const reserved = (user: string): AllwriteError =>
  new AllwriteError('protocol', `role "${user}" is not permitted to log in`, {
    sqlState: '28000',
    detail: "The role is reserved for the cluster's own connections.",
  })

/**
 * Returns true if a proxy vouches for the login. The proxy has already authenticated the client, by the same rules and
 * with its real address.
 */
const isOfProxy = ({ user, database, settings }: StartupMessage, { vouchKeys }: LoginContext): boolean => {
  const parameters = new Map(settings)
  const proxyToken = parameters.get(proxyTokenParameter)
  const connection = parameters.get(poolParameter) ?? ''
  if (proxyToken === undefined) return false
  return vouchKeys().some((key) => verifyProxyToken(key, { user, database, connection }, proxyToken, Date.now()))
}

const checkDatabase = async (asked: string, context: LoginContext): Promise<void> => {
  if (!(await context.enterDatabase(asked)))
    throw new AllwriteError('protocol', `database "${asked}" does not exist`, { sqlState: '3D000' })
}

// libpq evaluates target_session_attrs=read-write from these two parameters. The read-only guard would make it
// disconnect.
const reported = (backend: Backend, requestedReadOnly: boolean): Map<string, string> =>
  new Map(backend.parameters)
    .set('default_transaction_read_only', requestedReadOnly ? 'on' : 'off')
    .set('in_hot_standby', 'off')
