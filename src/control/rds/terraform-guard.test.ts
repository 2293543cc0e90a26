import assert from 'node:assert/strict'
import { test } from 'node:test'
import { emptyState, type RdsState } from '../model/rds-state.ts'
import { guardTerraform } from './terraform-guard.ts'

const call = (state: RdsState, action: string, run = (): string => 'done'): Promise<string> =>
  guardTerraform(action, { state, hasDeclaration: false, change: async (edit) => edit(state) }, run)

test('only a successful change to the cluster lets Terraform delete a snapshot', async () => {
  const state = emptyState()
  await call(state, 'DescribeDBClusters')
  await assert.rejects(call(state, 'ModifyDBCluster', () => assert.fail()))
  await assert.rejects(call(state, 'DeleteDBClusterSnapshot'), /--rds-declare/)
  await call(state, 'ModifyDBCluster')
  assert.equal(await call(state, 'DeleteDBClusterSnapshot'), 'done')
})

test('Terraform can still delete instances if release 0.3.0 wrote the state', async () => {
  const state = emptyState()
  delete state.isNewToTerraform
  state.cluster.attributes['DeletionProtection'] = true
  assert.equal(await call(state, 'DeleteDBInstance'), 'done')
})
