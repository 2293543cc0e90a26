/**
 * One thread's pool of an endpoint. It authenticates clients and creates a session for each.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { samplePool, type PoolActivity } from './activity.ts'
import type { AwsConfig } from '../../aws/config.ts'
import { AllwriteError, assert, InvariantError } from '../../core/errors.ts'
import { LoginAudit } from '../../login/audit.ts'
import { roleOf, type RoleRecord } from '../../login/authenticate.ts'
import { ClosedError } from '../../login/byte-reader.ts'
import { closeChannel, openChannel, readOpening, type Channel } from '../../login/login-channel.ts'
import { TokenLogin } from '../../login/iam/token-login.ts'
import { identifyClient, type Admission } from '../../login/identify.ts'
import { createPreAuthLimit, type PreAuthLimit } from '../../login/pre-auth-limit.ts'
import type { SharedThrottle } from '../../login/throttle.ts'
import type { TlsSource } from '../../login/tls.ts'
import { signProxyToken, proxyTokenParameter, type ProxyKeys } from '../../login/proxy-token.ts'
import type { HbaRule } from '../../wire/hba/rules.ts'
import {
  backendKeyData,
  negotiateProtocolVersion,
  parameterStatus,
  readyForQueryIdle,
} from '../../wire/pgwire/login-messages.ts'
import type { StartupMessage } from '../../wire/pgwire/startup.ts'
import { adminName, Console, consoleParameters } from '../admin/index.ts'
import type { EndpointRoutes, Target } from '../contract.ts'
import { Administration, clientsMaxDefault } from './administration.ts'
import { Rebalancer } from './rebalancer.ts'
import { Contention, type BalancingStatus } from './conflicts/contention.ts'
import { connectForReplication, relayReplication } from './replication.ts'
import { CancelRegistry, sendCancelRequest, type CancelKey } from './cancels.ts'
import { Connections, NoNodeError, requireOpen, type PoolKey, type NodeCounts } from './connections/connections.ts'
import { Credentials } from './credentials.ts'
import { newConnectionId } from '../../login/outcome.ts'
import type { CommitProgress } from './connections/commit-progress.ts'
import { loadParser } from './statements/parse-tree.ts'
import { encodingName, isAscii } from './messages/encoding.ts'
import { applyKeepalives } from './session/keepalive.ts'
import { isReliedOn } from './state/state.ts'
import { recordInitialSettings } from './state/read-state.ts'
import { ConnectionLost, ServerConnection } from './connections/server-connection.ts'
import type { FailoverCounts, PoolLog, SessionContext } from './context.ts'
import { abandonConnection } from './replay/abandon.ts'
import { ClientCensus } from './connections/client-counts.ts'
import { withinConnectionLimit } from './connections/connection-limit.ts'
import {
  admitProxiesSql,
  checkLogin,
  countClients,
  databaseOf,
  loginRecordSql,
  type ConnectedClient,
  type DatabaseRecord,
  type LoginState,
} from './connections/login-check.ts'
import { defaultsLostError } from './connections/login-defaults.ts'
import { firstStatementError } from './messages/responses.ts'
import { parametersOf, PoolKeys, textOfKey, type AssignedKey } from './pool-keys.ts'
import { routingDefaultsQuery } from './router.ts'
import { serveRequests } from './requests.ts'
import { PooledSession } from './session/session.ts'
import { validatePoolSettings, type PoolConfig, type RunningSettings } from './settings.ts'
import { ControlConnection } from './connections/control-connection.ts'
import { TrafficRegistry } from './traffic.ts'
import { SharedNumbers } from '../../threads/shared-numbers.ts'
import { connectToNamedDatabases } from './connections/database-presence.ts'
import { StandIns } from './stand-ins.ts'
import { endSessions } from './drain.ts'
import { jointControls } from './joint-controls.ts'
import { alone, type LoginNames, type Member, type Siblings } from './siblings.ts'
import { releaseStaleListings } from './carried/stale-listings.ts'
import { MoveControl } from './carried/control.ts'
import { renewMarks } from './carried/listens.ts'
import { watchPartitions } from './carried/partition.ts'
import { errorFrame, idleError, terminatedError } from './errors.ts'
import { AdmissionControl, type AdmissionCounts } from './admission/control.ts'
import { LockRecovery } from './transaction/lock-recovery.ts'

export interface PoolOptions extends PoolConfig {
  /** The endpoint's name in the log. */
  readonly name?: string
  /** The endpoint's address, which the admin console shows. */
  readonly host: string
  readonly port: number
  readonly routes: EndpointRoutes
  readonly keys: ProxyKeys
  /** The database for the pool's own queries that are not specific to one database. */
  readonly database: string
  /** Returns the current pg_hba.conf rules. */
  readonly rules: () => readonly HbaRule[]
  /** Returns the current contents of aws.json, or undefined if the cluster has none. */
  readonly awsConfig?: () => AwsConfig | undefined
  /** Reloads the rules. @throws AllwriteError configuration; the previous rules stay in effect */
  readonly reload: () => Promise<void>
  /** Shared by all endpoints of this process. */
  readonly throttle: SharedThrottle
  readonly progress: CommitProgress
  /** The memory in which all endpoints of this process that accept writes count their clients. */
  readonly writerClients?: SharedArrayBuffer
  /** The connections of all pools in this thread, which count against the same limits of a node. */
  readonly threadConnections?: Set<Connections>
  /** The clients of all pools in this thread, which count against the same limits of a role or database. */
  readonly threadClients?: Set<ConnectedClient>
  readonly tls?: TlsSource
  /** Passes on a cancel request whose key this endpoint does not know. */
  readonly forwardCancel?: (pid: number, secret: Buffer) => Promise<void>
  readonly siblings?: Siblings | undefined
  readonly clientsMax?: number
  /** The interval of periodic maintenance, in ms. @default {@link sweepMs} */
  readonly sweepMs?: number
  readonly log: PoolLog
}

/** One client, as shown in the sessions view. */
export interface ClientInfo {
  readonly user: string
  readonly database: string
  readonly address: string
  readonly state: 'active' | 'idle' | 'idle in transaction'
  /** The node of the client's current server connection, or undefined if it has none. */
  readonly node: number | undefined
  /** The reasons why the session is pinned. Empty if it is not. */
  readonly pins: readonly string[]
}

export interface Pool {
  /** Takes over a paused socket. */
  accept(socket: Socket): void
  readonly member: Member
  clients(): readonly ClientInfo[]
  nodes(): readonly NodeCounts[]
  /** The number of clients that are logged in. */
  readonly size: number
  /** The number of clients waiting for a connection, or for the outcome of a transaction whose connection was lost. */
  readonly waiting: number
  readonly failovers: Readonly<FailoverCounts>
  readonly balancing: BalancingStatus
  readonly admission: Readonly<AdmissionCounts>
  /** Returns the number of pinned sessions for each reason. */
  pins(): ReadonlyMap<string, number>
  activity(): PoolActivity
  /** Settings that are not given keep their values. @throws AllwriteError configuration; nothing is changed then */
  configure(config: PoolConfig): void
  /** Closes all connections. */
  close(): Promise<void>
}

/** PostgreSQL's authentication_timeout, ms. */
const loginMsMax = 60_000
/** The maximum number of connections that have not logged in yet. */
const preAuthMax = 5_000
/** The timeout for resolving the outcome of a lost connection's transactions, in ms. */
const outcomeMsMax = 10_000
/** How long a login waits for the proxies' CONNECT privilege, and the pause after a failure, in ms. */
const grantMsMax = 5_000
const grantRetryMs = 60_000
/** The interval between checks for idle clients and conflicts, in ms. */
const sweepMs = 1_000

/** @throws AllwriteError configuration if a setting is invalid */
export const createPool = (options: PoolOptions): Pool => new ThreadPool(options)

class ThreadPool implements Pool {
  readonly #options: PoolOptions
  readonly #settings: RunningSettings
  #config: PoolConfig
  readonly #siblings: Siblings
  /** Counts the clients of all threads. */
  readonly #shared: SharedNumbers<'clients'>
  /** Control connections by database. A connection's commits are counted in its own database. */
  readonly #controlConnections = new Map<string, ControlConnection>()
  readonly #connections: Connections
  readonly #context: SessionContext
  readonly #contention: Contention
  readonly #cancels = new CancelRegistry()
  readonly #poolKeys: PoolKeys
  /** The parameters that clients receive at login, by pool key. */
  readonly #parameters = new WeakMap<PoolKey, ReadonlyMap<string, string>>()
  readonly #credentials = new Credentials({
    share: (news) => this.#siblings.notify('others', 'learnKeys', news),
    onReplaced: (user) => this.#retireRole(user),
  })
  readonly #sessions = new Map<PooledSession, string>()
  readonly #sockets = new Set<Socket>()
  readonly #preAuthLimit: PreAuthLimit
  readonly #admission: Omit<Admission, 'lookupRole'>
  readonly #threadClients: Set<ConnectedClient>
  /** Whether commits are counted per connection. A reader's transactions never write, so they need no count. */
  readonly #counts: boolean
  readonly #consoles = new Set<Console>()
  readonly #traffics = new TrafficRegistry(performance.now())
  readonly #administration: Administration
  readonly #balance: Rebalancer
  readonly #standIns: StandIns
  readonly #census: ClientCensus
  readonly #moveControl: MoveControl
  readonly #writerClients: SharedNumbers<'clients'>
  readonly #sweep: NodeJS.Timeout
  readonly #stopWatchingPartitions: () => void
  #nextGrantMs = 0
  #awaitedOutcomes = 0

  readonly member: Member = {
    administer: (operation, args): unknown =>
      Reflect.apply(this.#administration[operation], this.#administration, args),
    cancel: (pid, secret) => this.#cancels.cancel(pid, secret),
    endSessions: (which) => endSessions([...this.#sessions.keys()], which),
    learnKeys: (news) => this.#credentials.learn(news),
    retireKeys: () => this.#poolKeys.retireAll(),
    hasClients: (database) => this.#clientPoolKeys().some((poolKey) => poolKey.database === database),
    hasBackend: (key) => this.#standIns.hasBackend(key),
    endClients: (key) => this.#standIns.endClients(key),
    awaitStandIns: () => this.#standIns.provided(),
    connectToNamed: (text, target, own) =>
      connectToNamedDatabases(text, target, own, this.#clientPoolKeys(), this.#connections),
    makeRoom: (node) => this.#connections.makeRoom(node),
    closeOneOf: (node, holder, login, sparesOwned = false) =>
      [...(this.#options.threadConnections ?? [this.#connections])].some((connections) =>
        connections.closeOne(
          node,
          (poolKey, { owner }) => (holder === 'node' || poolKey[holder] === login[holder]) && !(sparesOwned && owner),
        ),
      ),
    countClients: () => countClients(this.#threadClients),
    takeCensus: () => this.#census.take(),
    renewCensus: () => this.#census.renew(),
    renewOneOf: (node, holder, name) => this.#connections.renewOne(node, (poolKey) => poolKey[holder] === name),
    loginDefaults: (key) => {
      const poolKey = this.#poolKeys.find(key)
      const parameters = poolKey && this.#parameters.get(poolKey)
      return parameters && { parameters, defaults: poolKey.defaults, resetValues: poolKey.loginDefaults.resetValues }
    },
    lookup: (sql) => this.#controlConnectionOf(this.#options.database).lookup(sql),
    outcome: (database, id) => this.#controlConnectionOf(database).outcome(id, outcomeMsMax),
    forgetConnection: (database, id) => this.#controlConnectionOf(database).forget(id),
    park: (database, what, claim) => this.#moveControl.park(database, what, claim),
    markNotifications: (database) => this.#moveControl.markNotifications(database),
    readNotifications: (database, range) => this.#moveControl.readNotifications(database, range),
  }

  constructor(options: PoolOptions) {
    const siblings = (this.#siblings = options.siblings ?? alone(this.member))
    this.#shared = new SharedNumbers(['clients'], siblings.memory('pool', SharedNumbers.bytesFor(['clients'])))
    this.#preAuthLimit = createPreAuthLimit(Math.ceil(preAuthMax / siblings.count))
    this.#options = options
    this.#config = options
    this.#threadClients = options.threadClients ?? new Set()
    this.#settings = validatePoolSettings(options.settings ?? {})
    this.#counts = this.#settings.replay && options.routes.kind !== 'reader'
    this.#admission = {
      rules: options.rules,
      throttle: options.throttle,
      now: () => performance.now(),
      mockSecret: options.keys.mockSecret,
      sealKey: options.keys.sealKey,
      tokens: new TokenLogin({
        keys: options.keys,
        config: () => options.awsConfig?.(),
        read: async (sql) => (await siblings.call('first', 'lookup', sql))[0],
        log: (fields, message) => options.log.info(fields, message),
      }),
    }
    this.#connections = new Connections({
      routes: options.routes,
      settings: this.#settings,
      siblings,
      hasQueue: (node) => (this.#context.admission.nodes.get(node)?.waiting ?? 0) > 0,
      open: (target, poolKey, canShare) =>
        withinConnectionLimit(siblings, target.node, poolKey, () => this.#connect(target, poolKey), canShare),
    })
    options.threadConnections?.add(this.#connections)
    this.#poolKeys = new PoolKeys({
      connections: this.#connections,
      traffics: this.#traffics,
      siblings,
      inUse: () => this.#clientPoolKeys(),
    })
    this.#balance = new Rebalancer({
      routes: options.routes,
      connections: this.#connections,
      sessions: () => this.#sessions.keys(),
    })
    this.#standIns = new StandIns({
      connections: this.#connections,
      siblings,
      sessions: () => this.#sessions.keys(),
      targetOf: (poolKey) => this.#likelyTarget(poolKey),
    })
    this.#census = new ClientCensus(siblings)
    this.#moveControl = new MoveControl(
      (database, sql) => this.#controlConnectionOf(database).query(sql, outcomeMsMax),
      options.progress,
    )
    this.#writerClients = new SharedNumbers(['clients'], options.writerClients)
    this.#contention = new Contention(siblings.count)
    this.#context = {
      routes: options.routes,
      progress: options.progress,
      connections: this.#connections,
      siblings,
      settings: this.#settings,
      contention: this.#contention,
      admission: new AdmissionControl({
        routes: options.routes,
        settings: this.#settings,
        threads: siblings.count,
        onSaturated: (node) => this.#connections.redirectWaiters(node),
      }),
      lockRecovery: new LockRecovery(siblings),
      isOnlyPool: () => this.#isOnlyPool(),
      outcome: (connection) => {
        const { id, database } = connection
        if (id === undefined) return Promise.resolve(0)
        return (connection.outcome ??= this.#askOutcome(database, id))
      },
      counts: { lost: 0, replayed: 0, differed: 0, committed: 0, masked: 0, unknown: 0 },
      failedReplays: 0,
      log: options.log,
    }
    this.#administration = new Administration({
      ...options,
      connections: this.#connections,
      sessions: this.#sessions,
      traffics: this.#traffics,
      contention: this.#contention,
      settings: this.#settings,
      siblings,
      clientsMax: options.clientsMax ?? clientsMaxDefault,
      sockets: this.#sockets,
      consoles: this.#consoles,
    })
    this.#sweep = setInterval(() => this.#maintain(), options.sweepMs ?? sweepMs)
    this.#sweep.unref()
    this.#stopWatchingPartitions = watchPartitions(options.routes, () => this.#sessions.keys())
  }

  accept(socket: Socket): void {
    this.#serve(socket).catch((thrown: unknown) => {
      socket.destroy()
      throw thrown
    })
  }

  configure(config: PoolConfig): void {
    Object.assign(this.#settings, validatePoolSettings({ ...this.#settings, ...config.settings }))
    this.#config = config
  }

  clients(): readonly ClientInfo[] {
    return [...this.#sessions].map(([session, address]) => ({
      user: session.poolKey.user,
      database: session.poolKey.database,
      address,
      state: session.transaction.request ? 'active' : session.idle ? 'idle' : 'idle in transaction',
      node: session.server?.target.node,
      pins: [...session.state.pins],
    }))
  }

  nodes(): readonly NodeCounts[] {
    return this.#connections.counts
  }

  get size(): number {
    return this.#sessions.size
  }

  get waiting(): number {
    return this.#connections.waiting + this.#awaitedOutcomes
  }

  get failovers(): FailoverCounts {
    return this.#context.counts
  }

  get admission(): AdmissionCounts {
    return this.#context.admission.counts
  }

  get balancing(): BalancingStatus {
    return this.#contention.status
  }

  activity(): PoolActivity {
    return samplePool(this.#sessions.keys(), this.#context.failedReplays)
  }

  pins(): ReadonlyMap<string, number> {
    const counts = new Map<string, number>()
    for (const { state } of this.#sessions.keys())
      for (const reason of state.pins) counts.set(reason, (counts.get(reason) ?? 0) + 1)
    return counts
  }

  async close(): Promise<void> {
    clearInterval(this.#sweep)
    this.#stopWatchingPartitions()
    this.#balance.close()
    this.#context.admission.close()
    const sessions = [...this.#sessions.keys()]
    for (const session of sessions) if (session.admission.isWaiting) session.kill(terminatedError())
    for (const socket of this.#sockets) socket.destroy()
    await Promise.all(sessions.map((session) => session.closed))
    this.#connections.close()
    this.#options.threadConnections?.delete(this.#connections)
    for (const control of this.#controlConnections.values()) control.close()
  }

  /** Returns the pool key of every client, one entry per client. */
  #clientPoolKeys(): PoolKey[] {
    return Array.from(this.#sessions.keys(), ({ poolKey }) => poolKey)
  }

  #maintain(): void {
    this.#contention.poll(this.#options.routes.conflicts(), performance.now())
    this.#traffics.tick(performance.now())
    this.#closeControlConnections()
    this.#poolKeys.sweep(performance.now())
    this.#standIns.provide()
    if (this.#siblings.index === 0)
      this.#census.renew(!this.#options.routes.isOnlyProxy && this.#shared.get('clients') > 0)
    renewMarks(this.#sessions.keys(), this.#context)
    const { IdleClientTimeout } = this.#settings
    if (IdleClientTimeout === 0) return
    const before = performance.now() - IdleClientTimeout * 1000
    const isIdle = (session: PooledSession): boolean =>
      session.idle && session.silent && session.idleSince < before && !isReliedOn(session.state)
    const idle = [...this.#sessions.keys()].filter(isIdle)
    if (idle.length === 0) return
    // Timers run before I/O. Check again after pending input has been read, because a client that has sent data is not
    // idle.
    setImmediate(() => {
      for (const session of idle) if (isIdle(session)) session.kill(idleError())
    })
  }

  async #serve(accepted: Socket): Promise<void> {
    this.#sockets.add(accepted)
    accepted.once('close', () => this.#sockets.delete(accepted))
    accepted.on('error', () => undefined)
    this.#preAuthLimit.enter(accepted)
    const channel = openChannel(accepted)
    const { log, name = 'cluster' } = this.#options
    const audit = new LoginAudit((...entry) => log.info(...entry), name, accepted.remoteAddress, accepted.remotePort)
    let isNamed = false
    const timer = setTimeout(() => {
      if (isNamed) audit.failed(new AllwriteError('cancelled', 'canceling authentication due to timeout'))
      accepted.destroy()
    }, loginMsMax)
    try {
      const opening = await readOpening(channel, this.#options.tls)
      if (opening.kind === 'cancel') await this.#cancel(opening)
      if (opening.kind !== 'startup' || channel.binding) return closeChannel(channel)
      isNamed = true
      audit.named(opening, channel.secure)
      await this.#login(accepted, channel, opening, audit)
      audit.acceptedUntilClose(accepted)
    } catch (thrown) {
      if (thrown instanceof InvariantError) throw thrown
      audit.failed(thrown instanceof NoNodeError ? new AllwriteError('unavailable', thrown.message) : thrown)
      if (thrown instanceof ClosedError) closeChannel(channel)
      else if (thrown instanceof NoNodeError) closeChannel(channel, thrown.refusal)
      else closeChannel(channel, errorFrame(AllwriteError.from(thrown), 'FATAL'))
    } finally {
      clearTimeout(timer)
      this.#preAuthLimit.leave(accepted)
    }
  }

  async #cancel({ pid, secret }: CancelKey): Promise<void> {
    const found = await this.#siblings.call('all', 'cancel', pid, secret)
    if (!found.includes(true)) await this.#options.forwardCancel?.(pid, secret)
  }

  async #login(accepted: Socket, channel: Channel, startup: StartupMessage, audit: LoginAudit): Promise<void> {
    if (startup.negotiate) channel.socket.write(negotiateProtocolVersion(startup.minor, startup.unknownOptions))
    if (this.#shared.get('clients') >= (this.#options.clientsMax ?? clientsMaxDefault))
      throw new AllwriteError('unavailable', 'sorry, too many clients already', { sqlState: '53300' })
    requireOpen(this.#options.routes)
    if (this.#config.requiresTls === true && !channel.secure)
      throw new AllwriteError('protocol', 'this proxy requires TLS', {
        sqlState: '28000',
        hint: 'Connect with sslmode=require or stronger.',
      })
    await loadParser()
    let record: string | null | undefined
    const admission: Admission = {
      ...this.#admission,
      tokenRequired: this.#config.requiresToken === true,
      lookupRole: async () =>
        roleOf(([record] = await this.#siblings.call('first', 'lookup', loginRecordSql(startup)))[0]),
    }
    const { keys, role, ...proof } = await identifyClient(
      channel,
      startup,
      accepted.remoteAddress ?? '',
      false,
      admission,
    )
    audit.authenticated(proof)
    if (startup.database === adminName) {
      this.#openConsole(channel, startup, role)
      return
    }
    this.#administration.checkDatabaseEnabled(startup.database)
    assert(role !== undefined, 'only an existing role is authenticated')
    const login = await this.#checkLogin(channel, startup, role, databaseOf(record))
    this.#credentials.loggedIn({ user: startup.user, oid: role.oid, keys })
    if (startup.replication !== undefined && !/^(?:false|off|no|0)$/i.test(startup.replication))
      return this.#openReplication(channel, startup, startup.replication)
    const { poolKey, applicationName } = this.#poolKeys.of(startup, login, performance.now())
    this.#credentials.bind(poolKey)
    const counting = login.isLimited ? this.#likelyTarget(poolKey) : undefined
    if (counting) await this.#connections.countOn(counting, poolKey)
    const parameters = new Map(this.#parameters.get(poolKey) ?? (await this.#firstOf(poolKey, channel)))
    if (applicationName !== undefined) parameters.set('application_name', applicationName)
    channel.reader.gone.throwIfAborted()
    const session = this.#begin(channel, startup.minor, { poolKey, applicationName }, parameters)
    if (counting) this.#connections.keepFor(session, counting, poolKey)
  }

  /** Counts the client from now on. @throws as {@link checkLogin} */
  async #checkLogin(
    { socket, reader }: Channel,
    names: LoginNames,
    role: RoleRecord,
    database: DatabaseRecord | undefined,
  ): Promise<LoginState> {
    if (database?.admitsProxies === false) await this.#admitProxies(names.database)
    reader.gone.throwIfAborted()
    const client = { socket, roleOid: role.oid, database: names.database }
    this.#threadClients.add(client)
    let isLimited = false
    socket.once('close', () => {
      this.#threadClients.delete(client)
      if (isLimited) this.#siblings.notify('first', 'renewCensus')
    })
    return checkLogin(names, role, database, async () => {
      isLimited = true
      return (await this.#siblings.call('first', 'takeCensus'))[0]!
    })
  }

  /** The login waits briefly, so that its client's own GRANT does not collide with this one. If it fails, a later login tries again. */
  async #admitProxies(database: string): Promise<void> {
    if (this.#options.routes.isSecondary || performance.now() < this.#nextGrantMs) return
    const admitting = this.#siblings.call('first', 'lookup', admitProxiesSql(database)).catch((error: unknown) => {
      this.#nextGrantMs = performance.now() + grantRetryMs
      this.#options.log.info(
        { database, error: String(error) },
        'could not restore the CONNECT privilege of the proxies',
      )
    })
    await Promise.race([admitting, delay(grantMsMax, undefined, { ref: false })])
  }

  /** Returns the node on which a client's first transaction will run under the default routing. */
  #likelyTarget({ database }: Pick<PoolKey, 'database'>): Target | undefined {
    const { routes } = this.#options
    const node = routes.hasWriteNodes && this.#settings.routing === 'database' ? routes.writeNode(database) : undefined
    return node === undefined ? routes.pick(new Set()) : routes.at(node, true)
  }

  /** A replication client gets a connection of its own. The node validates `mode`. */
  async #openReplication(channel: Channel, startup: StartupMessage, mode: string): Promise<void> {
    const { routes } = this.#options
    const parameters = [['replication', mode], ...parametersOf(startup)] as const
    this.#credentials.bind(startup)
    const node = await connectForReplication(routes, this.#likelyTarget(startup), (target) =>
      this.#credentials.login(target, startup, this.#vouchedParameters(startup, parameters, '')),
    )
    const key = this.#cancels.open(startup.minor, () => sendCancelRequest({ ...node, cancels: new Set() }))
    channel.socket.once('close', () => this.#cancels.close(key))
    channel.socket.write(greeting(node.parameters, key))
    relayReplication(routes, channel.socket, channel.reader.release(), node)
  }

  /** @param connection the ID under which the node counts the connection's commits, or the empty string */
  #vouchedParameters(
    { user, database }: LoginNames,
    parameters: PoolKey['parameters'],
    connection: string,
  ): PoolKey['parameters'] {
    const token = signProxyToken(this.#options.keys.vouchKey(), { user, database, connection }, Date.now())
    return [
      ['user', user],
      ['database', database],
      ...parameters,
      ['allwrite.connection', connection],
      [proxyTokenParameter, token],
    ]
  }

  #openConsole(channel: Channel, startup: StartupMessage, role: RoleRecord | undefined): void {
    if (role?.superuser !== true)
      throw new AllwriteError('unavailable', 'not allowed', {
        sqlState: '28000',
        hint: 'The admin console is for superusers.',
      })
    const key = this.#cancels.open(startup.minor, () => Promise.resolve(console.cancel()))
    channel.socket.write(greeting(consoleParameters, key))
    const console = new Console({
      socket: channel.socket,
      leftover: channel.reader.release(),
      controls: jointControls(this.#siblings, this.#options.reload),
      user: startup.user,
      applicationName: startup.settings.findLast(([name]) => name === 'application_name')?.[1] ?? '',
    })
    this.#consoles.add(console)
    void console.closed.then(() => {
      this.#consoles.delete(console)
      this.#cancels.close(key)
    })
  }

  /** Gets the parameters to report at login for the first client of a pool key, from another thread or a connection. */
  async #firstOf(poolKey: PoolKey, channel: Channel): Promise<ReadonlyMap<string, string>> {
    const known = (await this.#siblings.call('others', 'loginDefaults', textOfKey(poolKey))).find(Boolean)
    if (known) {
      channel.reader.gone.throwIfAborted()
      if (known.defaults) poolKey.defaults ??= known.defaults
      poolKey.loginDefaults.resetValues ??= known.resetValues
      this.#parameters.set(poolKey, known.parameters)
      return known.parameters
    }
    const { routes } = this.#options
    // The client is likely to need this connection there.
    const isRouted = routes.hasWriteNodes && this.#settings.routing === 'database'
    const assigned = () =>
      isRouted && routes.writes.isAssigned(poolKey.database) ? routes.writeNode(poolKey.database) : undefined
    const request = { poolKey, currentNode: undefined, assigned, chosen: () => undefined }
    const connection = await this.#connections.borrow(request, channel.reader.gone)
    // Another client of the pool key may have come first, and changed this connection's settings.
    const parameters = this.#parameters.get(poolKey) ?? new Map(connection.reported)
    this.#parameters.set(poolKey, parameters)
    this.#connections.release(connection)
    return parameters
  }

  #begin(
    channel: Channel,
    minor: number,
    assigned: AssignedKey,
    parameters: ReadonlyMap<string, string>,
  ): PooledSession {
    const { socket } = channel
    const key = this.#cancels.open(minor, () => session.cancel())
    socket.write(greeting(parameters, key))
    applyKeepalives(socket, assigned.poolKey.loginDefaults.resetValues)
    const session: PooledSession = new PooledSession({
      client: socket,
      leftover: channel.reader.release(),
      ...assigned,
      parameters,
      context: this.#context,
      serve: serveRequests,
      abandon: abandonConnection,
    })
    this.#sessions.set(session, `${socket.remoteAddress ?? '?'}:${socket.remotePort ?? 0}`)
    const writers = this.#options.routes.kind === 'reader' ? 0 : 1
    this.#writerClients.add('clients', writers)
    this.#shared.add('clients', 1)
    void session.closed.then(() => {
      this.#shared.add('clients', -1)
      this.#writerClients.add('clients', -writers)
      this.#sessions.delete(session)
      this.#cancels.close(key)
    })
    return session
  }

  #isOnlyPool(): boolean {
    const { routes } = this.#options
    const own = routes.kind === 'reader' ? 0 : this.#shared.get('clients')
    return routes.isOnlyProxy && this.#writerClients.get('clients') <= own
  }

  #controlConnectionOf(database: string): ControlConnection {
    const { routes, keys } = this.#options
    let found = this.#controlConnections.get(database)
    if (found === undefined)
      this.#controlConnections.set(database, (found = new ControlConnection({ routes, keys, database })))
    return found
  }

  /** Closes idle per-database control connections, because databases can be dropped. */
  #closeControlConnections(): void {
    for (const [database, control] of this.#controlConnections) {
      if (database === this.#options.database || !control.idle) continue
      control.close()
      this.#controlConnections.delete(database)
    }
  }

  /** Keeps the connections of a dropped role from the clients of a new role with the same name. */
  #retireRole(user: string): void {
    this.#poolKeys.forget((poolKey) => poolKey.user === user)
    for (const poolKey of this.#clientPoolKeys()) if (poolKey.user === user) this.#connections.closeFree(poolKey)
  }

  async #askOutcome(database: string, id: string): Promise<number | undefined> {
    this.#awaitedOutcomes++
    try {
      return (await this.#siblings.call('first', 'outcome', database, id))[0]
    } finally {
      this.#awaitedOutcomes--
    }
  }

  /** Opens a connection that has the defaults of the pool key's login. */
  async #connect(target: Target, poolKey: PoolKey): Promise<ServerConnection> {
    const { options } = poolKey.loginDefaults
    const connection = await this.#open(target, poolKey, options).catch((thrown: unknown) => {
      const isOfOptions = options !== '' && thrown instanceof AllwriteError && /^(?:22|42|55P02)/.test(thrown.sqlState)
      throw isOfOptions ? defaultsLostError(thrown.message) : thrown
    })
    try {
      const result = await poolKey.loginDefaults.check(connection, options)
      if (result === 'adopted') this.#poolKeys.forget((one) => one === poolKey)
      if (result !== 'outdated') return await this.#initialize(connection, poolKey)
    } catch (thrown) {
      connection.destroy()
      if (thrown instanceof ConnectionLost)
        throw new AllwriteError('unavailable', 'the connection was lost immediately after it was opened', {
          cause: thrown,
        })
      throw thrown
    }
    connection.destroy()
    return this.#connect(target, poolKey)
  }

  /** @param options start-up options that precede the client's own */
  async #open(target: Target, poolKey: PoolKey, options: string): Promise<ServerConnection> {
    const { machine, proxy } = this.#options.routes
    const id = this.#counts ? newConnectionId(target.node, machine, proxy) : undefined
    const { database } = poolKey
    const parameters = this.#vouchedParameters(poolKey, withOptions(poolKey.parameters, options), id ?? '')
    const login = await this.#credentials.login(target, poolKey, parameters)
    const connection: ServerConnection = new ServerConnection({
      ...login,
      target,
      id,
      database: poolKey.database,
      progress: this.#options.progress,
      onClosed: () => {
        this.#connections.closed(connection)
        if (connection.terminated) void this.#standIns.terminated(poolKey)
        else if (connection.isLeaving) this.#standIns.provideSoon()
      },
      onViolation: (error) =>
        this.#options.log.warn({ node: target.node, error: error.message }, 'a node violated the protocol'),
      onEvent: (event) => {
        if (event === 'blocksDatabaseCommand') void this.#leave(database)
        else if (event === 'shortage') this.#connections.yieldSlot(connection)
        else if (event === 'oldDefaults') {
          this.#poolKeys.retireAll()
          this.#siblings.notify('others', 'retireKeys')
        }
      },
    })
    connection.onceClosed(() => {
      if (id === undefined) return
      this.#siblings.notify('first', 'forgetConnection', database, id)
      releaseStaleListings(connection, this.#context)
    })
    return connection
  }

  async #initialize(connection: ServerConnection, poolKey: PoolKey): Promise<ServerConnection> {
    for (const sql of this.#firstStatements(connection)) {
      const { error } = await connection.runInternal(sql)
      if (error) throw firstStatementError(error)
    }
    if (this.#settings.InitQuery !== '') await recordInitialSettings(connection, this.#settings.InitQuery)
    if (poolKey.defaults === undefined && this.#options.routes.kind === 'cluster') {
      const { error, rows } = await connection.runInternal(routingDefaultsQuery)
      if (error) throw firstStatementError(error)
      poolKey.defaults = { routing: rows[0]?.[0] ?? '', isolation: rows[0]?.[1] ?? '', reads: rows[0]?.[2] ?? '' }
    }
    return connection
  }

  /**
   * Closes the free connections to a database unless it has clients. An idle client counts even though it has no server
   * connection.
   */
  async #leave(database: string): Promise<void> {
    const haveClients = await this.#siblings.call('all', 'hasClients', database).catch(() => [])
    if (!haveClients.some(Boolean)) this.#connections.closeFreeOf(database)
  }

  #firstStatements({ id, reported }: ServerConnection): string[] {
    const { InitQuery } = this.#settings
    const open = `SELECT allwrite.open_connection('${id}')`
    // A session that is read-only by default can still write later, so its commits are counted too.
    const isReadOnly = reported.get('default_transaction_read_only') === 'on'
    const statements = id === undefined ? [] : isReadOnly ? ['BEGIN READ WRITE', open, 'COMMIT'] : [open]
    if (!isAscii(InitQuery) && reported.get(encodingName) !== 'UTF8')
      return [...statements, `BEGIN; SET LOCAL ${encodingName} TO 'UTF8'`, InitQuery, 'COMMIT']
    return InitQuery === '' ? statements : [...statements, InitQuery]
  }
}

function withOptions(parameters: PoolKey['parameters'], options: string): PoolKey['parameters'] {
  if (options === '') return parameters
  const own = parameters.find(([name]) => name === 'options')?.[1] ?? ''
  return [...parameters.filter(([name]) => name !== 'options'), ['options', `${options} ${own}`]]
}

/** Builds the messages that a client receives after authentication. */
const greeting = (parameters: ReadonlyMap<string, string>, key: CancelKey): Buffer =>
  Buffer.concat([
    ...[...parameters].map(([name, value]) => parameterStatus(name, value)),
    backendKeyData(key.pid, key.secret),
    readyForQueryIdle(),
  ])
