/** Extends pg_stat_activity, pg_locks, pg_blocking_pids() and the signalling functions to the sessions of all nodes (cluster-activity.ts), and samples the load. */
import { proxyRole } from '../../../login/proxy-token.ts'
import { connectOnDemand, moveBuiltinSql, sqlFile, upcallSqlState, type Feature } from '../../feature-api.ts'
import { createClusterActivity } from './cluster-activity.ts'
import { serveClientCounts } from './client-counts.ts'
import { startLoadSampler } from './load-sampler.ts'
import { executeRequest } from './requests.ts'
import { createActivityUpcalls, createResponseDir, responseDirName } from './upcall.ts'

export const activity: Feature = {
  builtinSql: [
    sqlFile('features/activity/upcall.sql', { upcallSqlState, responseDirName }),
    sqlFile('features/activity/object-ids.sql'),
    sqlFile('features/activity/views.sql'),
    sqlFile('features/activity/signals.sql', { proxyRole }),
    sqlFile('features/activity/global-database.sql'),
    sqlFile('features/activity/client-counts.sql'),
    ...['client_addr', 'client_port', 'server_addr', 'server_port'].map((name) => moveBuiltinSql(`inet_${name}`, '')),
    sqlFile('features/activity/client-connection.sql'),
  ].join(''),
  start(node) {
    const serverQuery = connectOnDemand(node, 'activity')
    const cluster = createClusterActivity(node, serverQuery)
    const latestLoad = startLoadSampler(node, serverQuery)
    serveClientCounts(node)
    const dir = createResponseDir(node.server.socketPath)
    return {
      monitor: () => ({ status: () => ({ load: latestLoad() }) }),
      serve({ oid, query, nodeApi, onClose, onLost }) {
        const database = { oid: String(oid), query, nodeApi }
        onClose(cluster.addDatabase(database))
        return {
          upcalls: ({ pid }) => [
            createActivityUpcalls({
              dir,
              execute: async (request, id) => {
                if (request.about === 'global database') return { result: await node.readGlobalDatabase() }
                if (request.about !== 'connection') return executeRequest(cluster, database, request)
                return { id, connection: (await node.clients.get(pid)?.describe())?.address ?? null }
              },
              onWaiting: (waiting) => void (waiting ? cluster.readers.add(pid) : cluster.readers.delete(pid)),
              onUnanswered(error) {
                node.log.warn({ err: error }, 'could not write the rows of a monitoring view; cancelling its reader')
                node.inspector.cancel(pid).catch(onLost)
              },
            }),
          ],
        }
      },
    }
  },
}
