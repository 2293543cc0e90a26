/**
 * The agent process, which runs one node of the cluster.
 *
 * Contract: argv[2] names its configuration file (control/processes/agent-config.ts), and argv[3] the socket on which it reports
 * (control/ipc/channel.ts). On a `stop` message, SIGTERM or SIGINT, it stops its server and exits. If the node cannot
 * continue, it exits with status 1. After a restart, it recovers from the journal.
 *
 * @module
 */
import { statfsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import pino from 'pino'
import { createAwsConfigSource } from '../aws/config.ts'
import { nodeBindAddresses, readAgentConfig, type AgentConfig } from '../control/processes/agent-config.ts'
import { pathsOf } from '../control/data-dir/cluster-dir.ts'
import { directSocketOf } from '../control/data-dir/socket-dir.ts'
import { openChannel } from '../control/ipc/channel.ts'
import { requestSupervisor } from '../control/control-socket/client.ts'
import { globalDatabaseRows } from '../control/regions/global-database.ts'
import { findChildren } from '../control/processes/child.ts'
import { configPathOf } from '../control/processes/helper-process.ts'
import { deriveHttpToken } from '../control/http/http-access.ts'
import { statusEveryMs, type AgentStatus, type ParentMessage } from '../control/ipc/messages.ts'
import { formatLogLine, serializeError } from '../control/logs/agent-text.ts'
import { logLimitsOf } from '../control/logs/options.ts'
import { createNodeApi } from '../control/routes/node-api.ts'
import { holdsSocket } from '../control/http/socket-owner.ts'
import { newestClusterVersion } from '../core/cluster-version.ts'
import { AllwriteError } from '../core/errors.ts'
import { nodeName } from '../core/ids.ts'
import { verifyCommandType, type VerifyResponse } from '../core/verification.ts'
import { acceptedSecrets, rereading } from '../core/secrets.ts'
import { connectFileJournal } from '../journal/file/client.ts'
import { hasProxyExited } from '../login/outcome.ts'
import { startLogRotation } from '../postgres/index.ts'
import { appVerifier } from '../node/server/app-role.ts'
import type { RunningNode } from '../node/node.ts'
import type { JournalSpace } from '../node/order/uploads.ts'
import type { NodeStatus } from '../node/status.ts'
import { flushUnsynced } from '../node/join/unsynced.ts'
import { startNode } from '../node/start-node.ts'
import { nodeBitsOf, nodeBitsOfPid, passCancel } from '../node/clients/login/cancel.ts'
import { openSessions, type Sessions } from '../node/clients/sessions.ts'

/** The limit on client sessions per node, unless the user sets `max_connections`. The server's own limit is higher. */
const sessionsMax = 200
/** The limit on buffered log output that could not be written. */
const unwrittenLogBytesMax = 1024 * 1024
/**
 * A clean stop that takes longer than this is treated as a hang. Exiting is safe, because the journal has every commit.
 */
const stopMsMax = 20_000

/** The supervisor repeats `cut_off` every 250 ms. The machine counts as cut off for this many ms after each. */
const cutOffMs = 600
/** It repeats `failed_nodes` as often, and withdraws it. The list expires after this many ms, in case the supervisor has died. */
const failedMs = 5_000

const [, , path = '', socketPath] = process.argv
let onMessage: (message: ParentMessage) => void = () => undefined
const { sendMessage: send, sendFinalMessage: sendFinal } = await openChannel({
  path: socketPath,
  dir: dirname(dirname(path)),
  onMessage: (message) => onMessage(message),
})

/** Rereads the configuration until the cluster has reached the newest version. */
const followClusterVersion = (version: number) => (): number =>
  version < newestClusterVersion ? (version = readAgentConfig(path).clusterVersion) : version

const journalSpaceOf = ({ nodeDir, journalCap, journalSegment }: AgentConfig): JournalSpace => {
  const directory = pathsOf(dirname(nodeDir)).journal
  const freeBytes = (): number => {
    const { bavail, bsize } = statfsSync(directory)
    return bavail * bsize
  }
  return { capBytes: journalCap, segmentBytes: journalSegment, directory, freeBytes }
}

const run = async (): Promise<void> => {
  if (path === '') throw new AllwriteError('configuration', 'usage: agent CONFIG.json')
  const config = readAgentConfig(path)
  const secrets = rereading(() => readAgentConfig(path))
  const clusterDir = dirname(config.nodeDir)
  const logFile = pino.destination({
    dest: join(config.nodeDir, 'agent.log'),
    mkdir: true,
    mode: 0o600,
    sync: true,
    maxLength: unwrittenLogBytesMax,
  })
  // A log that cannot be written, for example on a full disk, must not stop the agent. Its lines are dropped.
  logFile.on('error', () => undefined)
  process.stderr.on('error', () => undefined)
  for (const name of ['agent.log', 'postgres.log'])
    startLogRotation(join(config.nodeDir, name), logLimitsOf(clusterDir))
  const logLines =
    config.logFormat === 'json' ? logFile : { write: (line: string) => void logFile.write(formatLogLine(line)) }
  const log = pino(
    { base: { node: nodeName(config.node) }, level: config.logLevel, serializers: { err: serializeError } },
    logLines,
  )
  let running: RunningNode | undefined
  let sessions: Sessions | undefined
  let ending = false
  let cutOffAtMs = -Infinity
  let failed: { readonly nodes: readonly number[]; readonly atMs: number } = { nodes: [], atMs: -Infinity }
  let runningProxies: ReadonlySet<string> | undefined
  const goneMachineListeners = new Set<(machines: readonly number[]) => void>()
  const clusterVersion = followClusterVersion(config.clusterVersion)
  const awsConfig = createAwsConfigSource(join(clusterDir, 'aws.json'))

  const fail = (error: unknown): void => {
    if (ending) return
    ending = true
    log.error({ err: error }, 'agent is exiting after a fatal error')
    const { message, detail, hint } = AllwriteError.from(error)
    process.stderr.write(`${nodeName(config.node)}: ${[message, detail, hint].filter(Boolean).join(' ')}\n`)
    const sent = sendFinal({
      type: 'fatal',
      message: [message, detail, hint].filter(Boolean).join(' '),
      mayPass: false,
    })
    // The server must not keep running without an agent. Stop it now if possible, and otherwise the next agent stops
    // it.
    const end = (): void => process.exit(1)
    if (running === undefined) sent.then(end, end)
    else {
      running.server.postgres
        .stop('immediate')
        .then(() => sessions?.crashReported())
        .then(end, end)
      setTimeout(end, stopMsMax).unref()
    }
  }
  process.on('uncaughtException', fail)
  process.on('unhandledRejection', fail)

  let hurry: () => void = () => undefined
  const stop = async (drainMs: number): Promise<void> => {
    if (drainMs === 0) hurry()
    if (ending) return
    ending = true
    status()
    const hurried = new Promise<void>((resolve) => (hurry = resolve))
    if (drainMs > 0) await Promise.race([sessions?.drain(drainMs), hurried])
    setTimeout(() => process.exit(1), stopMsMax).unref()
    await sessions?.close()
    await running?.stop()
    if (running) await flushUnsynced(config.nodeDir)
    process.exit(0)
  }
  const onStop = (drainMs: number): void => {
    stop(drainMs).catch((error: unknown) => {
      log.error({ err: error }, 'could not stop cleanly')
      process.exit(1)
    })
  }
  for (const name of ['SIGTERM', 'SIGINT'] as const) process.on(name, () => onStop(0))
  onMessage = (message) => {
    if (message.type === 'stop') onStop(message.drainMs)
    if (message.type === 'failed_nodes') {
      failed = { nodes: message.nodes, atMs: performance.now() }
      if (message.goneMachines?.length) for (const listener of goneMachineListeners) listener(message.goneMachines)
    }
    if (message.type === 'proxies') runningProxies = new Set(message.ids)
    if (message.type === 'cut_off') {
      cutOffAtMs = performance.now()
      sessions?.abandonWaiting()
    }
    if (message.type === 'drain') {
      sessions?.setDraining(message.wanted)
      status()
    }
  }

  process.on('SIGHUP', () => {
    for (const [file, reload] of [
      ['pg_hba.conf', () => sessions?.reload()],
      ['postgresql.conf', () => running?.server.reload().then(() => running?.databases.defaults.reload())],
      ['aws.json', () => awsConfig.reload()],
    ] as const)
      Promise.resolve()
        .then(reload)
        .then(
          () => log.info({ file }, 'configuration reloaded'),
          (error: unknown) => log.error({ err: error, file }, 'configuration was not reloaded'),
        )
  })

  const statusNow = (): AgentStatus => {
    const now: NodeStatus | undefined = running?.status()
    return {
      type: 'status',
      state: ending ? 'stopping' : (now?.state ?? 'starting'),
      position: now?.position ?? 0,
      journalPosition: now?.journalPosition ?? 0,
      lagBytes: now?.lagBytes ?? 0,
      postgresPid: now?.postgresPid ?? null,
      sessions: sessions?.count ?? 0,
      sessionsMax: running?.server.sessionsMax,
      pooled: sessions?.pooled ?? 0,
      pinnedSessions: sessions?.handover.fenced.length ?? 0,
      serverSilentMs: now?.serverSilentMs ?? 0,
      saturation: sessions?.saturation,
      draining: sessions?.draining ?? false,
      pinned: sessions?.writeNodes.pinned ?? { epoch: 0, node: 0 },
      ...(sessions && {
        writeNodes: sessions.writeNodes.current,
        claims: sessions.handover.claims,
        locks: sessions.handover.locks,
      }),
      droppedDatabases: sessions?.writeNodes.current.assignments.flatMap(({ database }) =>
        running?.databases.all.some(({ name }) => name === database) ? [] : database,
      ),
      counts: sessions?.counts ?? [],
      uptimeMs: Math.round(performance.now()),
      load: [...(now?.load ?? [])],
      postgresVersion: running?.server.version,
      ...(now?.slots === undefined ? {} : { slots: [...now.slots] }),
      ...(now?.earliest === undefined ? {} : { earliest: now.earliest }),
      ...(now?.verification === undefined ? {} : { verification: now.verification }),
      ...(now?.note === undefined ? {} : { note: now.note }),
    }
  }
  const status = (): void => send(statusNow())

  // An invalid aws.json must not prevent a restart. The node then behaves as if the file did not exist.
  await awsConfig.reload().catch((error: unknown) => log.error({ err: error }, 'aws.json was not loaded'))
  running = await startNode({
    node: config.node,
    nodes: config.nodes,
    machine: config.machine,
    nodeDir: config.nodeDir,
    runtimeDir: config.runtimeDir,
    server: {
      pgBin: config.pgBin ?? undefined,
      dataDir: config.pgDataDir,
      templateDir: config.templateDir,
      fsync: config.fsync,
      sessionsMax,
      database: config.database,
      userSettings: join(clusterDir, 'postgresql.conf'),
      nodesHere: config.nodesHere,
      onSettingsRejected(error) {
        const text =
          'PostgreSQL does not start with postgresql.conf; it runs with the settings of its last successful start'
        log.error({ err: error }, text)
        send({ type: 'progress', text: `${text} (see agent.log)`, joining: false })
      },
    },
    agentSecret: config.agentSecret,
    secrets,
    appRole: { name: config.appUser, verifier: appVerifier(config.appUser, config.appPassword, config) },
    journal: connectFileJournal({
      socketPath: config.journalSocket,
      random: Math.random,
      log: (level, message) => log[level]({}, message),
    }),
    // Reread the file on each call, because the supervisor rewrites it when the membership changes.
    peers: () => readAgentConfig(path).peers,
    placement: () => readAgentConfig(path),
    clusterVersion,
    history: () => readAgentConfig(path).history,
    isCutOff: () => performance.now() - cutOffAtMs < cutOffMs,
    hasFailed: (node) => failed.nodes.includes(node) && performance.now() - failed.atMs < failedMs,
    hasProxyExited: (connection) => hasProxyExited(connection, runningProxies),
    goneMachineListeners,
    addresses: () =>
      readAgentConfig(path).peers.map(({ node, listenPort }) => ({
        node,
        host: config.listenHost,
        port: listenPort,
        preamble: new Uint8Array(),
      })),
    ownAddress: {
      node: config.node,
      host: nodeBindAddresses(config).host,
      port: config.listenPort,
      preamble: new Uint8Array(),
    },
    awsConfig: () => awsConfig.current(),
    async readGlobalDatabase() {
      const cluster = await requestSupervisor(clusterDir, 'status')
      if (cluster === undefined) throw new AllwriteError('unavailable', 'the supervisor is not running')
      return globalDatabaseRows(cluster, config.region, config.node)
    },
    copyRate: config.copyRate,
    slotWalBytesMax: config.slotWal,
    journalSpace: journalSpaceOf(config),
    verifyEveryMs: config.verifyEvery ?? undefined,
    keepsPast: config.backtrackWindow !== null,
    log,
    onFatal: fail,
    onInconsistent({ note, rebuildAt }) {
      // A running node reports this in its status.
      if (running === undefined) send({ type: 'progress', text: note, joining: true, inconsistent: { rebuildAt } })
    },
    onProgress: (text, joining = false) => send({ type: 'progress', text, joining }),
    onSilent: status,
    now: () => performance.now(),
    wallClock: Date.now,
  })
  if (readAgentConfig(path).mustDisableSubscriptions) {
    const { disableSubscriptions } = await import('../backup/external-work.ts')
    for (const name of await disableSubscriptions(running)) {
      const text = `subscription "${name}" is disabled: its slot may have passed changes that the failover lost`
      log.warn({}, text)
      send({ type: 'progress', text, joining: false })
    }
  }
  const takeOver = async <Result>(take: (serving: Sessions) => Promise<Result>): Promise<Result> => {
    if (sessions === undefined || ending || sessions.draining)
      throw new AllwriteError('unavailable', 'the node is not serving')
    const result = await take(sessions)
    // Report the change now. The other proxies learn of it through the supervisor.
    status()
    return result
  }
  const cancelElsewhere = async (pid: number, secret: Buffer): Promise<void> => {
    const peer = readAgentConfig(path).peers.find(({ node }) => nodeBitsOf(node) === nodeBitsOfPid(pid))
    if (peer !== undefined) await passCancel({ host: config.listenHost, port: peer.listenPort }, pid, secret)
  }
  const { peers } = running
  sessions = await openSessions({
    node: config.node,
    running,
    ...nodeBindAddresses(config),
    port: config.listenPort,
    directSocket: directSocketOf(config.runtimeDir),
    database: config.database,
    sessionsMax: running.server.sessionsMax,
    agentSecret: config.agentSecret,
    secrets,
    tls:
      config.tlsCert === null || config.tlsKey === null
        ? undefined
        : { certFile: config.tlsCert, keyFile: config.tlsKey, caFile: join(clusterDir, 'root.crt') },
    dataDir: config.pgDataDir,
    serverLogFile: join(config.nodeDir, 'postgres.log'),
    hbaFile: join(clusterDir, 'pg_hba.conf'),
    awsConfig: () => awsConfig.current(),
    log,
    threads: config.threads,
    onFatal: fail,
    cancelElsewhere,
    // Report this immediately, because proxies may be waiting for it before they make another node the writer.
    onReleased: status,
    onHttp: createNodeApi({
      name: nodeName(config.node),
      status: statusNow,
      take: (epoch) => takeOver(({ writeNodes }) => writeNodes.takePinned(epoch)),
      takeWrites: (move) => takeOver(({ writeNodes }) => writeNodes.take(move)),
      blockers: async (query) => (await sessions?.handover.blockers(query)) ?? [],
      peers,
      verify: async (command) => (await peers.call(verifyCommandType, command)) as VerifyResponse,
      tokens: () => acceptedSecrets(secrets()).map(deriveHttpToken),
      // The link runs as our user, but forwards connections from any user of the other machines.
      async isRelayed(owner) {
        const link = findChildren().get(configPathOf(clusterDir, 'link'))
        return link !== undefined && holdsSocket(link.pid, owner)
      },
    }),
  })
  running.open()
  setInterval(status, statusEveryMs)
  send({ type: 'ready', postgresPid: running.status().postgresPid })
  status()
}

run().catch((error: unknown) => {
  const { message, detail, hint } = AllwriteError.from(error)
  const words = [message, detail, hint].filter(Boolean).join(' ')
  process.stderr.write(`agent: ${words}\n`)
  const end = (): void => process.exit(1)
  sendFinal({ type: 'fatal', message: words, mayPass: false }).then(end, end)
})
