/**
 * A session thread. It logs in the clients that the main thread has accepted, and runs their sessions. The files in this
 * directory reach the rest of the agent only through ../protocol.ts and shared numbers.
 *
 * @module
 */
import { acceptedSecrets, type ClusterSecrets } from '../../../core/secrets.ts'
import { roleOf, roleRecordSql } from '../../../login/authenticate.ts'
import { DirectGrants } from '../../../login/direct/grants.ts'
import { openHbaSource } from '../../../login/hba-source.ts'
import { TokenLogin } from '../../../login/iam/token-login.ts'
import { deriveVouchKey, proxyKeys } from '../../../login/proxy-token.ts'
import { deriveReceiptKey } from '../../../login/receipt.ts'
import { remoteThrottle } from '../../../login/throttle.ts'
import { openTlsSource } from '../../../login/tls.ts'
import type { ThreadPlace } from '../../../threads/group.ts'
import type { Remote } from '../../../threads/link.ts'
import type { Thread } from '../../../threads/thread.ts'
import { agentRole } from '../../catalog/agent-role.ts'
import { loadParser } from '../../statement/index.ts'
import type { NodeLog } from '../../status.ts'
import { userSlotsMax } from '../../util/limits.ts'
import { openNodeNumbers } from '../../util/shared-state.ts'
import { createCancelRegistry } from '../login/cancel.ts'
import { createLogins } from '../login/logins.ts'
import { createTickets } from '../login/tickets.ts'
import { names, type NodeService, type ThreadControl, type ThreadOptions } from '../protocol.ts'
import { ParserThread } from '../long-sql/parser-thread.ts'
import { runConnection } from './connection.ts'
import type { ThreadContext } from './database.ts'
import { NodeView } from './node-view.ts'

const logOf = (log: Remote<NodeLog>): NodeLog => ({
  info: (fields, message) => log.notify('info', fields, message),
  warn: (fields, message) => log.notify('warn', fields, message),
  error: (fields, message) => log.notify('error', fields, message),
})

/** @throws AllwriteError configuration if pg_hba.conf or the TLS files are unusable */
export const startSessionThread = async (
  { link, sockets }: Thread,
  options: ThreadOptions & ThreadPlace,
): Promise<void> => {
  await loadParser()
  const node = link.remote<NodeService>(names.node)
  const log = logOf(link.remote(names.log))
  const numbers = openNodeNumbers(options.memory)
  const view = new NodeView(node, numbers)
  const secrets = (): ClusterSecrets => node.callSync('secrets')
  const parser = new ParserThread()
  const context: ThreadContext = { options, link, node, view, secrets, log, parser, databases: new Map() }
  const keys = proxyKeys(secrets)
  const hba = await openHbaSource(options.hbaFile)
  const cancels = createCancelRegistry(options.node, (pid, secret) => node.call('cancel', pid, secret), options)
  const grants = new DirectGrants(options)
  const logins = createLogins({
    grantDirect: grants.grant,
    slots: numbers,
    threads: options.count,
    sessionsMax: options.sessionsMax,
    replicationsMax: userSlotsMax,
    nodeApi: view,
    drained: () => node.callSync('isDrained'),
    lookupRole: async (name) => roleOf((await node.call('queryRoles', roleRecordSql('$1'), [name]))[0]?.['record']),
    socketPath: options.socketPath,
    enterDatabase: (name) => node.call('enterDatabase', name),
    isReadOnly: (user, database) => node.callSync('isReadOnly', user, database),
    reservedRoles: new Set([agentRole]),
    mockSecret: keys.mockSecret,
    sealKey: keys.sealKey,
    vouchKeys: () => acceptedSecrets(secrets()).map(deriveVouchKey),
    receiptKeys: () => acceptedSecrets(secrets()).map(deriveReceiptKey),
    delegateLogin: (user) => node.call('delegateLogin', user),
    tokens: new TokenLogin({
      keys,
      config: () => node.callSync('awsConfig'),
      read: async (sql) => (await node.call('queryRoles', sql))[0]?.['value'],
      log: (fields, message) => log.info(fields, message),
    }),
    rules: () => hba.rules(),
    throttle: remoteThrottle(link.remote(names.throttle)),
    now: () => performance.now(),
    cancels,
    requirePinned: (epoch) => node.call('requirePinned', epoch),
    onHttp: (socket) => void sockets.send(names.http, socket),
    issueTicket: createTickets((sql, values) => node.call('queryTickets', sql, values)),
    ...(options.tls && {
      tls: await openTlsSource(options.tls, (error) => log.warn({ err: error }, 'could not reload TLS files')),
    }),
    auditLog: (fields, message) => log.info(fields, message),
    onRefused({ error, user, vouched }) {
      if (vouched) log.info({ user, error: error.message, sqlState: error.sqlState }, 'connection of a proxy refused')
      // The server checks its limits only after the client has authenticated.
      if (error.code === 'postgres' && error.sqlState === '53300') context.node.notify('reportShortage')
    },
    onSession: (start) => runConnection(context, start),
  })
  sockets.receive(names.clients, logins.serve)
  sockets.receive(names.direct, grants.receive)
  link.serve<ThreadControl>(names.node, {
    cancel: (pid, secret) => cancels.cancel(pid, secret),
    reload: () => hba.reload(),
    stopLogins: () => logins.close(),
  })
}
