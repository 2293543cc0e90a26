import assert from 'node:assert/strict'
import { test } from 'node:test'
import { buildEtcdEnvironment, isSameMember } from './command-line.ts'

test('each version gets exactly one spelling of the snapshot catch-up option', () => {
  const namesFor = (version: string): string[] =>
    Object.keys(buildEtcdEnvironment(version)).filter((name) => name.includes('CATCHUP'))
  assert.deepEqual(namesFor('3.5.16'), ['ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES'])
  for (const version of ['3.6.0', '3.7.1', '3.10.0']) {
    assert.deepEqual(namesFor(version), ['ETCD_SNAPSHOT_CATCHUP_ENTRIES'])
  }
})

test('a running member is not restarted only for another election timeout', () => {
  const running = ['etcd', '--name=m1', '--election-timeout=500']
  assert.equal(isSameMember(running, ['etcd', '--name=m1', '--election-timeout=400']), true)
  assert.equal(isSameMember(running, ['etcd', '--name=m2', '--election-timeout=500']), false)
})
