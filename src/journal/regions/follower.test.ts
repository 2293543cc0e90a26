// test:full only: runs the compliance suite through two more journal servers
import assert from 'node:assert/strict'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { nodeId, position } from '../../core/ids.ts'
import { connectFileJournal, type FileJournal } from '../file/client.ts'
import { serveJournal } from '../file/server.ts'
import { openStore } from '../file/store.ts'
import { serveTestJournal, smallSegments, temporaryDirectory, until } from '../file/testing/helpers.ts'
import { appendId, journalCompliance, payloadOf, readAll } from '../testing/compliance.ts'
import type { Upstreams } from './follower.ts'
import { changeIdentity, readIdentity, readLastPosition } from './history.ts'
import { openFollowerJournal, type FollowerJournalOptions } from './open.ts'
import { RegionService } from './service.ts'

/** Opens journals in one temporary directory, and closes everything in reverse order. */
const createBed = () => {
  const directory = temporaryDirectory()
  const opened: AsyncDisposable[] = []
  const keep = <T extends AsyncDisposable>(value: T): T => (opened.push(value), value)
  const pathOf = (name: string): string => join(directory.path, name)
  const socketOf = (name: string): string => pathOf(`${name}.sock`)
  return {
    keep,
    pathOf,
    socketOf,
    async primary(options = {}) {
      const store = keep(await openStore({ directory: pathOf('primary'), ...smallSegments, ...options }))
      const service = new RegionService({ onStatus: () => undefined, onTrouble: () => undefined })
      const identity = store.identity.toString('hex')
      service.configure({ stamp: 'first', identity, secondaries: [] })
      const server = keep(await service.serve({ store, socketPath: socketOf('primary') }))
      return { store, service, server, identity }
    },
    async follower(
      name: string,
      identity: string,
      upstreams: Upstreams,
      options: Partial<FollowerJournalOptions> = {},
    ) {
      const service = new RegionService({ onStatus: () => undefined, onTrouble: () => undefined })
      service.configure({ stamp: 'first', identity, upstreams, secondaries: [] })
      const paths = { directory: pathOf(name), socketPath: socketOf(name), identity: Buffer.from(identity, 'hex') }
      const callbacks = {
        log: () => undefined,
        onReceived: () => undefined,
        onTrimmed: () => undefined,
        serve: service.serve,
      }
      return keep(await openFollowerJournal({ ...paths, ...smallSegments, ...callbacks, upstreams, ...options }))
    },
    client: (name: string): FileJournal => keep(connectFileJournal({ socketPath: socketOf(name) })),
    async [Symbol.asyncDispose]() {
      for (const value of opened.toReversed()) await value[Symbol.asyncDispose]()
      directory[Symbol.dispose]()
    },
  }
}

const append = (journal: FileJournal, number: number, bytes?: number) =>
  journal.append(appendId(1, number), payloadOf(appendId(1, number), bytes))

for (const hops of [1, 2]) {
  journalCompliance(`follower, ${hops} hops from the primary`, async () => {
    const bed = createBed()
    const { identity } = await bed.primary()
    const direct = { near: [], far: [bed.socketOf('primary')] }
    if (hops === 2) await bed.follower('first', identity, direct)
    const upstreams = hops === 1 ? direct : { near: [bed.socketOf('first')], far: [] }
    let follower = await bed.follower('last', identity, upstreams)
    const journal = bed.client('last')
    return {
      journal,
      reopen: async () => {
        await follower[Symbol.asyncDispose]()
        follower = await bed.follower('last', identity, upstreams)
        return journal
      },
      [Symbol.asyncDispose]: bed[Symbol.asyncDispose],
    }
  })
}

test('a region receives one stream, and an append is stored once if its upstream dies', async () => {
  await using bed = createBed()
  const { identity, store } = await bed.primary()
  const far = [bed.socketOf('primary')]
  const first = await bed.follower('first', identity, { near: [], far })
  let received = 0
  await bed.follower(
    'second',
    identity,
    { near: [bed.socketOf('first')], far },
    { onReceived: (bytes) => (received += bytes) },
  )
  const journal = bed.client('second')
  let number = 0
  // The first answer may have come from the primary.
  for (let before = -1; before !== received; await append(journal, number++)) before = received
  const appends = Array.from({ length: 300 }, () => append(journal, number++))
  await appends[0]
  await first[Symbol.asyncDispose]()
  await Promise.all([...appends, append(journal, number++)])
  assert(received > 0)
  assert.equal(store.last, number)
  assert.deepEqual(
    (await readAll(journal, 1, number)).map(({ id }) => id.number),
    [...Array(number).keys()],
  )
})

test('a follower that the primary has trimmed starts again at its newest entries', async () => {
  await using bed = createBed()
  const { identity, store } = await bed.primary({ retainBytes: 1, capBytes: 1 })
  const upstreams = { near: [], far: [bed.socketOf('primary')] }
  let isTrimmed = false
  const follower = await bed.follower('far', identity, upstreams, { onTrimmed: () => (isTrimmed = true) })
  await follower.follow({ near: [], far: [] })
  const primary = bed.client('primary')
  for (let number = 0; number < 400; number++) await append(primary, number, 100_000)
  await follower.follow(upstreams)
  await until(() => isTrimmed, 'the follower notices')
  await follower[Symbol.asyncDispose]()
  await bed.follower('far', identity, upstreams, { restart: true })
  assert.deepEqual(await bed.client('far').tail(), store.tail())
})

test('a follower detects a primary that was restored from a snapshot, and exchanges no entries with it', async () => {
  await using bed = createBed()
  const { identity, store, server } = await bed.primary()
  const upstreams = { near: [], far: [bed.socketOf('primary')] }
  let divergence: string | undefined
  const service = new RegionService({
    onStatus: (status) => (divergence = status.divergence),
    onTrouble: () => undefined,
  })
  service.configure({ stamp: 'first', identity, upstreams, secondaries: [] })
  const follower = await bed.follower('far', identity, upstreams, { serve: service.serve })
  const far = bed.client('far')
  await append(far, 0)
  cpSync(bed.pathOf('primary'), bed.pathOf('snapshot'), { recursive: true })
  await append(far, 1)
  await follower.follow({ near: [], far: [] })
  await server[Symbol.asyncDispose]()
  await store[Symbol.asyncDispose]()

  const restored = await bed.primary({ directory: bed.pathOf('snapshot') })
  append(far, 2).catch(() => undefined)
  await follower.follow(upstreams)
  await until(() => /ends at position 1,/.test(divergence ?? ''), 'the follower notices the missing entry')
  // The restored journal grows past the follower's, and reuses the ID of the entry that it has lost.
  for (const number of [1, 2, 3]) await append(bed.client('primary'), number, 7)
  await until(() => /different entry at position 2/.test(divergence ?? ''), 'the follower notices the other entry')
  await assert.rejects(far.confirm(), /not following/)
  assert.equal(restored.store.last, 4)
  await follower[Symbol.asyncDispose]()
  assert.equal(await readLastPosition(bed.pathOf('far')), 2)
})

test('beyond the RPO bound, appends wait and agents receive nothing, until a follower confirms the journal', async () => {
  await using bed = createBed()
  const { identity, store, service } = await bed.primary()
  const journal = bed.client('primary')
  await append(journal, 0)
  service.configure({ stamp: 'bound', identity, secondaries: [bed.socketOf('far')], rpoMs: 60_000 })
  const waiting = [append(journal, 1), readAll(journal, 1, 1)]
  await journal.tail()
  assert.equal(await Promise.race([...waiting, delay(100, 'waiting')]), 'waiting')
  assert.equal(store.last, 1)
  await bed.follower('far', identity, { near: [], far: [bed.socketOf('primary')] })
  assert.equal((await Promise.all(waiting))[0], 2)
})

test('a journal with a new identity keeps its entries, and a client of the old one rejects it', async () => {
  await using bed = createBed()
  const directory = bed.pathOf('')
  const served = await serveTestJournal(directory, {}, bed.socketOf('journal'))
  const old = bed.client('journal')
  await append(old, 0)
  await served[Symbol.asyncDispose]()
  const lineage = (await readIdentity(directory))!.slice(0, 16)
  // The second change replaces the empty segment of the first.
  for (const suffix of ['a', 'b']) await changeIdentity(directory, lineage + suffix.repeat(16))
  assert.deepEqual([await readIdentity(directory), await readLastPosition(directory)], [lineage + 'b'.repeat(16), 1])
  const store = bed.keep(await openStore({ directory, ...smallSegments }))
  bed.keep(await serveJournal({ store, socketPath: bed.socketOf('journal') }))
  await assert.rejects(old.tail(), /replaced by another one/)
  const journal = bed.client('journal')
  assert.equal(await append(journal, 1), position(2))
  assert.deepEqual(
    (await readAll(journal, 1, 2)).map(({ id }) => id.node),
    [nodeId(1), nodeId(1)],
  )
})
