/** The registry of a single machine, whose parts stay in the files that earlier releases have written. */
import { deepEqual, equal, fail } from 'node:assert/strict'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { makeClusterDir, openClusterDir } from '../data-dir/cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'
import { withRotation } from '../model/registry.ts'
import { changeField, createRegistryCache } from './registry-cache.ts'

const rotation = { id: 'new', phase: 'trust', confirmed: [], recipients: [1] } as const
const proxyTokens = { verifiers: [{ name: 'shop', storedKey: '01', serverKey: '02' }] }

function createDir(context: TestContext): string {
  const dir = makeClusterDir(mkdtempSync(join(tmpdir(), 'allwrite-registry-')))
  context.after(() => rmSync(dir, { recursive: true }))
  return dir
}

/** Opens the registry as a new supervisor does. */
function start(dir: string) {
  const cluster = openClusterDir(dir, { nodes: 2, basePort: undefined, fsync: undefined, journal: undefined })
  cluster.persist()
  const unset = { zone: undefined, preferZone: undefined, peers: undefined, isPaused: false }
  return createRegistryCache({
    ...unset,
    cluster,
    etcdAddress: fail,
    sendSwap: () => fail(),
    hasEntered: () => true,
    onChange() {},
  })
}

for (const isOpen of [false, true])
  test(`the changes of a machine that is ${isOpen ? 'open to others' : 'alone'} survive a restart, except a pause`, async (context) => {
    const dir = createDir(context)
    const first = start(dir)
    if (isOpen) first.open({ id: 'a', host: 'db1' })
    await first.change(({ clusterVersion, ...rest }) => ({
      ...rest,
      rotation,
      proxyTokens,
      nextNode: 4,
      paused: true,
      clusterVersion: { ...clusterVersion!, isHeld: true },
    }))
    equal(first.now().paused, true)
    const second = start(dir)
    deepEqual(second.now(), { ...first.now(), paused: false })
    deepEqual([second.now().nextNode, second.now().clusterVersion?.isHeld, second.now().rotation], [4, true, rotation])
    await second.change((before) => withRotation(before, undefined))
    equal(start(dir).now().rotation, undefined)
  })

test('an unopened machine reads and writes the files of release 0.5.0', async (context) => {
  const dir = createDir(context)
  start(dir)
  writeJson(join(dir, 'rotation.json'), rotation)
  const registry = start(dir)
  deepEqual(registry.now().rotation, rotation)
  await changeField(registry, 'proxyTokens', () => proxyTokens)
  deepEqual([readJson(join(dir, 'proxyTokens.json')), existsSync(join(dir, 'machines.json'))], [proxyTokens, false])
})

test('opening the cluster keeps its documents, and a rotation that began before', async (context) => {
  const dir = createDir(context)
  const first = start(dir)
  await first.change((before) => ({ ...before, proxyTokens }))
  first.open({ id: 'a', host: 'db1' })
  // Release 0.5.0 kept such a record in its file.
  writeJson(join(dir, 'rotation.json'), rotation)
  const second = start(dir)
  deepEqual([second.now().proxyTokens, second.now().rotation, second.self().host], [proxyTokens, rotation, 'db1'])
  await second.change((before) => withRotation(before, undefined))
  equal(start(dir).now().rotation, undefined)
})
