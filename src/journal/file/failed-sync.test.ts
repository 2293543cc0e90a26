import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { describe, it } from 'node:test'
import type { Position } from '../../core/ids.ts'
import { appendId, payloadOf, assertRejectsWith } from '../testing/compliance.ts'
import { nodeDisk } from './disk.ts'
import type { Disk } from './disk.ts'
import { openStore } from './store.ts'
import type { Store } from './store.ts'
import { temporaryDirectory } from './testing/helpers.ts'

const noSpace = Object.assign(new Error('no space left on device'), { code: 'ENOSPC' })

interface Writeback {
  readonly dirty: { readonly at: number; readonly bytes: Buffer }[]
  readonly stored: Buffer
}

/**
 * Models Linux: reads see every write, but a failed sync drops the dirty pages, and later syncs do not write them. The
 * real files serve as the page cache. While `isFailing` is set, syncs of segments and directories fail.
 */
class LossyDisk {
  isFailing = false
  readonly #files = new Map<string, Writeback>()
  readonly disk: Disk = {
    ...nodeDisk,
    open: (path, mode) => {
      const file = nodeDisk.open(path, mode)
      if (mode === 'create') this.#files.set(path, { dirty: [], stored: Buffer.alloc(1 << 16) })
      const state = this.#files.get(path)!
      const writeNow = (bytes: Uint8Array, at: number): void => {
        state.dirty.push({ at, bytes: Buffer.from(bytes) })
        file.writeNow(bytes, at)
      }
      const datasyncNow = (): void => {
        const dirty = state.dirty.splice(0)
        if (this.isFailing && dirty.length > 0 && this.#files.get(path.replace(/[^/]+$/, 'spare.tmp')) !== state)
          throw noSpace
        for (const { at, bytes } of dirty) bytes.copy(state.stored, at)
      }
      return {
        ...file,
        writeNow,
        datasyncNow,
        write: async (bytes, at) => writeNow(bytes, at),
        datasync: async () => datasyncNow(),
      }
    },
    rename: (from, to) => {
      this.#files.set(to, this.#files.get(from)!)
      this.#files.delete(from)
      nodeDisk.rename(from, to)
    },
    syncDirectory: () => {
      if (this.isFailing) throw noSpace
    },
  }

  /** Replaces the page cache with the contents of the disk. */
  reboot(): void {
    for (const [path, { stored }] of this.#files) writeFileSync(path, stored)
  }
}

const append = (store: Store, number: number, bytes = 100): Promise<Position> =>
  new Promise((resolve, reject) => {
    const id = appendId(1, number)
    store.append(id, payloadOf(id, bytes), (outcome) => {
      if (outcome.ok) resolve(outcome.position)
      else reject(outcome.error)
    })
  })

describe('after a failed sync', () => {
  it('the next process acknowledges only entries that survive a reboot', async () => {
    using directory = temporaryDirectory()
    const machine = new LossyDisk()
    const options = { directory: directory.path, segmentBytes: 4096, disk: machine.disk }
    {
      await using store = await openStore(options)
      await append(store, 0)
      machine.isFailing = true
      await assertRejectsWith(Promise.all([append(store, 1), append(store, 2)]), 'unavailable')
    }
    await assertRejectsWith(openStore(options), 'journal_full')
    machine.isFailing = false
    {
      await using store = await openStore(options)
      assert.deepEqual([await append(store, 2), await append(store, 3)], [3, 4])
    }
    machine.reboot()
    await using store = await openStore(options)
    assert.equal(store.last, 4)
  })

  it('a copy reports no later sync as successful, and the next process stores all entries after the recorded position', async () => {
    using directory = temporaryDirectory()
    const machine = new LossyDisk()
    const options = { directory: directory.path, segmentBytes: 4096, disk: machine.disk, copiedBehind: 1 }
    const failed = await openStore(options)
    await append(failed, 0)
    await failed.sync()
    for (const number of [1, 2, 3]) await append(failed, number)
    machine.isFailing = true
    await assertRejectsWith(failed.sync(), 'unavailable')
    machine.isFailing = false
    await assertRejectsWith(failed.sync(), 'unavailable')
    await assertRejectsWith(failed[Symbol.asyncDispose](), 'unavailable')
    await (await openStore(options))[Symbol.asyncDispose]()
    machine.reboot()
    await using store = await openStore({ ...options, copiedBehind: 4 })
    assert.equal(store.last, 4)
  })

  it('a rollover is not retried, so no entry goes into a segment that already has a successor', async () => {
    using directory = temporaryDirectory()
    const machine = new LossyDisk()
    await using store = await openStore({ directory: directory.path, segmentBytes: 4096, disk: machine.disk })
    await append(store, 0)
    machine.isFailing = true
    await assertRejectsWith(append(store, 1, 4000), 'unavailable')
    machine.isFailing = false
    await assertRejectsWith(append(store, 1), 'unavailable')
  })
})
