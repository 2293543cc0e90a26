/**
 * Prepares a database when the agent opens it, before any journal entry is processed for it. Idempotent.
 *
 * @module
 */
import type pg from 'pg'
import { clusterVersions } from '../../core/cluster-version.ts'
import type { NodeId, Position } from '../../core/ids.ts'
import { fixAgentSettings } from '../catalog/agent-settings.ts'
import { reindexChangedCollations, type CollationsContext } from '../catalog/collations.ts'
import { installSchema, type FeatureSql, type InstallOptions } from '../catalog/install.ts'
import { registerExtensionMembers } from '../catalog/extension-members.ts'
import { prepareSubscription, type SubscriptionOptions } from '../server/server.ts'

export interface DatabaseOptions extends CollationsContext, InstallOptions {
  readonly features: readonly FeatureSql[]
  readonly node: NodeId
  readonly clusterVersion: number
  readonly subscription: SubscriptionOptions
  /**
   * Set if a backtrack window is configured. The node keeps all certification results from at least this position on.
   */
  readonly pastSince: Position | undefined
  readonly hasRegions: boolean
}

/** Switches the database to the formats that this cluster version allows. Idempotent. */
export const enableFormats = async (admin: pg.Client, clusterVersion: number, node: number): Promise<void> => {
  if (clusterVersion < clusterVersions['0.6.0']) return
  await admin.query('SELECT allwrite.use_oid_blocks($1)', [node])
  await admin.query('SELECT allwrite.replace_extension_functions()')
}

export const prepareDatabase = async (admin: pg.Client, options: DatabaseOptions): Promise<void> => {
  await admin.query('SET default_transaction_read_only = off; SET session_replication_role = replica')
  await reindexChangedCollations(admin, options)
  await installSchema(admin, options.features, options)
  await fixAgentSettings(admin)
  await admin.query('SELECT allwrite.use_exact_output()')
  await enableFormats(admin, options.clusterVersion, options.node)
  await admin.query('SELECT allwrite.scan_reused_xids(); SELECT allwrite.skip_reused_xids()')
  await admin.query('INSERT INTO allwrite.heartbeat VALUES ($1, 0) ON CONFLICT DO NOTHING', [options.node])
  await prepareSubscription(admin, options.subscription)
  await admin.query('DELETE FROM allwrite.procedure')
  for (const { resetSql } of options.features) if (resetSql !== undefined) await admin.query(resetSql)
  // Entries before the node's own fence may have been applied before, so the node must take no sequence shares from
  // them.
  await admin.query('SELECT allwrite.forget_node()')
  if (options.pastSince === undefined) await admin.query('DELETE FROM allwrite.backtrack_window')
  else
    await admin.query('INSERT INTO allwrite.backtrack_window (since) VALUES ($1) ON CONFLICT DO NOTHING', [
      options.pastSince,
    ])
  await admin.query('SELECT allwrite.set_has_regions($1)', [options.hasRegions])
  await admin.query('SELECT allwrite.settle()')
  await registerExtensionMembers(admin)
}
