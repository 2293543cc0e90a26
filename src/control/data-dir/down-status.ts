/**
 * The status of a cluster that is not running.
 *
 * @module
 */
import { pathsOf, urlsOf, type ClusterDir } from './cluster-dir.ts'
import { storedVersionStatus } from './version-status.ts'
import { readLineage } from './lineage-file.ts'
import { type ClusterStatus, lineageStatus } from '../model/status.ts'

/** Returns the status of a stopped cluster, derived from its directory alone. */
export function downStatus(cluster: ClusterDir): ClusterStatus {
  const urls = urlsOf(cluster)
  return {
    state: 'down',
    dir: cluster.dir,
    pid: null,
    clusterVersion: storedVersionStatus(cluster),
    ...lineageStatus(readLineage(cluster.dir)),
    cluster: urls.cluster,
    reader: urls.reader,
    proxy: urls.proxy,
    http: urls.http,
    endpoints: [],
    paused: false,
    pinned: null,
    journalPosition: 0,
    nodes: cluster.file.members.map((node) => ({
      id: `n${node}`,
      url: urls.node(node),
      state: 'down',
      position: 0,
      lag: 0,
      lagBytes: 0,
      agentPid: null,
      postgresPid: null,
      sessions: 0,
      draining: false,
      dataDir: pathsOf(cluster.dir).pgData(node),
    })),
  }
}
