import assert from 'node:assert/strict'
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, test } from 'node:test'
import { nodeId, position } from '../../core/ids.ts'
import { MemoryJournal } from '../../journal/testing/memory-journal.ts'
import { createRetentionPin } from './retention-pin.ts'
import { provisionData, type ProvisionOptions } from './provision.ts'
import { flushUnsynced } from './unsynced.ts'

const node = nodeId(1)
let nodeDir = ''
const within = (name: string): string => join(nodeDir, name)
const otherBoot = (): void => writeFileSync(within('unsynced'), '00000000-0000-0000-0000-000000000000\n')
const isLinux = existsSync('/proc/sys/kernel/random/boot_id')
const skip = isLinux ? false : 'the system has no boot id'

beforeEach(() => {
  nodeDir = mkdtempSync(join(tmpdir(), 'provide-'))
  mkdirSync(within('pgdata'))
  writeFileSync(join(within('pgdata'), 'PG_VERSION'), '18\n')
  writeFileSync(within('verdicts'), 'of these data')
})
afterEach(() => rmSync(nodeDir, { recursive: true }))

/** Returns options for a node without peers. The clock advances by a minute on every read. */
const options = (more: Partial<ProvisionOptions> = {}): ProvisionOptions => {
  const journal = new MemoryJournal()
  let now = 0
  return {
    node,
    nodeDir,
    dataDir: within('pgdata'),
    fsync: false,
    copyRate: 1e9,
    journal,
    retentionPin: createRetentionPin(journal, node),
    onProgress: () => undefined,
    onInconsistent: () => undefined,
    wallClock: Date.now,
    now: () => (now += 60_000),
    signal: new AbortController().signal,
    database: 'postgres',
    hasTemplate: true,
    secrets: () => ({ agentSecret: 'secret' }),
    peers: () => [],
    placement: () => ({ region: 'main', primaryRegion: 'main', peers: [] }),
    regionLock: { tryAcquire: () => Promise.resolve(true) },
    log: { info: () => undefined, warn: () => undefined },
    ...more,
  }
}

const trimmed = (): Partial<ProvisionOptions> => {
  const journal = new MemoryJournal()
  return {
    journal: Object.assign(journal, {
      tail: () => Promise.resolve({ first: position(10), last: position(20), nodes: new Map() }),
    }),
  }
}

const hasData = (): boolean => existsSync(join(within('pgdata'), 'PG_VERSION'))

test(
  'data written without fsync is trusted after a process crash, but not after a machine crash (RULES 3)',
  { skip },
  async () => {
    await provisionData(options())
    const boot = readFileSync(within('unsynced'), 'utf8')
    await provisionData(options())
    assert(hasData(), 'the same boot')

    otherBoot()
    await provisionData(options())
    assert.equal(hasData(), false, 'another boot: from the template and the whole journal')
    assert.equal(existsSync(within('verdicts')), false)
    assert.equal(readFileSync(within('unsynced'), 'utf8'), boot)
  },
)

test('untrusted data stays untrusted if the agent crashes while replacing it', { skip }, async () => {
  otherBoot()
  const dies = options({
    onProgress: () => {
      throw new Error('killed')
    },
  })
  await assert.rejects(provisionData(dies), /killed/)
  assert(hasData())
  await provisionData(options())
  assert.equal(hasData(), false)
})

test(
  'with untrusted data, no peer and a trimmed journal, the start changes nothing and explains what to do',
  { skip },
  async () => {
    otherBoot()
    await assert.rejects(
      provisionData(options(trimmed())),
      (error: { message: string; detail: string; hint: string }) => {
        assert.match(error.message, /must be copied from a peer, but no peer is live/)
        assert.match(
          error.detail,
          /the machine went down while the server was running without fsync; the journal begins at position 10/,
        )
        assert.match(error.hint, /Start another node.*To start with the existing data instead, remove ".*rebuild"/)
        return true
      },
    )
    assert(hasData())
    // Follow the hint.
    rmSync(within('rebuild'))
    await provisionData(options(trimmed()))
    assert(hasData())
  },
)

test(
  'a clean stop flushes the data so that it survives a reboot, and data written with fsync is not marked',
  { skip },
  async () => {
    await provisionData(options())
    await flushUnsynced(nodeDir)
    assert.equal(existsSync(within('unsynced')), false)
    await provisionData(options({ fsync: true }))
    assert.equal(existsSync(within('unsynced')), false)
    assert(hasData())
    // The server ran without fsync and then with it, and the data was not flushed in between.
    otherBoot()
    await provisionData(options({ fsync: true }))
    assert.equal(hasData(), false)

    mkdirSync(within('pgdata'))
    writeFileSync(join(within('pgdata'), 'PG_VERSION'), '18\n')
    await provisionData(options({ fsync: true }))
    assert(hasData(), 'data written afterwards is trusted')
  },
)
