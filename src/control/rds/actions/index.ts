/**
 * The supported actions of the RDS API, by name.
 *
 * @module
 */
import type { Action } from '../request.ts'
import { backtrackActions } from './backtracks.ts'
import { clusterActions } from './clusters.ts'
import { endpointActions } from './endpoints.ts'
import { globalClusterActions } from './global-clusters.ts'
import { instanceActions } from './instances.ts'
import { proxyActions } from './proxies.ts'
import { snapshotActions } from './snapshots.ts'
import { tagActions } from './tags.ts'

export const actions: ReadonlyMap<string, Action> = new Map(
  Object.entries({
    ...clusterActions,
    ...instanceActions,
    ...endpointActions,
    ...proxyActions,
    ...backtrackActions,
    ...snapshotActions,
    ...globalClusterActions,
    ...tagActions,
  }),
)
