import { deepEqual, equal, ok, throws } from 'node:assert/strict'
import fs, { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { ChangeLog } from './change-log.ts'

const folder = mkdtempSync(join(tmpdir(), 'change-log-'))
after(() => rmSync(folder, { recursive: true, force: true }))

const add = (log: ChangeLog, subxid: number, size: number, mark: number): void => {
  const restBytes = mark % 2 === 0 ? 0 : Math.max(0, size - 5)
  log.reserve(subxid, size - restBytes, 0, restBytes).fill(mark)
  log.append(Buffer.alloc(restBytes, mark), 0, restBytes)
}

/** Returns every frame as [length, mark], whether the log is in memory or spooled. */
const read = (log: ChangeLog, whole: boolean): [number, number | undefined][] => {
  const got: [number, number | undefined][] = []
  const reader = {
    message(message: Buffer): void {
      ok(message.every((byte) => byte === message[0]))
      got.push([message.length, message[0]])
    },
  }
  if (whole) log.forEach(reader)
  else for (const { message } of log.read()) reader.message(message)
  return got
}

test('frames of any size are read back in order, from memory and from the spool file', () => {
  const sizes = [0, 1, 600, 70_000, 1_048_576, 3, 2_500_000, 1_048_568, 5, 1_048_569]
  const small = new ChangeLog(join(folder, 'never'))
  for (const [i, size] of [0, 1, 600, 70_000].entries()) add(small, 1, size, i)
  equal(small.spooled, false)
  deepEqual(
    read(small, true).map(([size]) => size),
    [0, 1, 600, 70_000],
  )
  small.dispose()
  const large = new ChangeLog(join(folder, 'spool'))
  for (let round = 0; round < 3; round++) for (const [i, size] of sizes.entries()) add(large, 1, size, i + 1)
  ok(large.spooled)
  equal(large.frames, 30)
  deepEqual(
    read(large, false),
    [0, 1, 2].flatMap(() => sizes.map((size, i) => [size, size === 0 ? undefined : i + 1])),
  )
  large.dispose()
  deepEqual(readdirSync(folder), [], 'nothing is left behind')
})

test('frames of a rolled-back savepoint are skipped, even if they were spooled', () => {
  for (const size of [10, 400_000]) {
    const log = new ChangeLog(join(folder, 'savepoints'))
    add(log, 0, size, 1)
    add(log, 7, size, 2)
    add(log, 8, size, 3)
    log.abortSubtransaction(8)
    add(log, 9, size, 4)
    add(log, 8, size, 5)
    deepEqual(
      read(log, !log.spooled).map(([, mark]) => mark),
      [1, 2, 4],
    )
    log.dispose()
  }
})

test('a second reader can resume at the offset of any frame while the first is active', () => {
  for (const size of [10, 700_000]) {
    const log = new ChangeLog(join(folder, 'resumed'))
    for (let mark = 0; mark < 4; mark++) add(log, 1, size, mark)
    for (const { message, offset } of log.read()) {
      const marks = Array.from(log.read(offset), (frame) => frame.message[0])
      deepEqual(marks, [0, 1, 2, 3].slice(message[0]))
    }
    log.dispose()
  }
})

test('an empty log can be read, and disposing of it twice is safe', () => {
  const log = new ChangeLog(join(folder, 'twice'))
  deepEqual(read(log, false), [])
  log.dispose()
  log.dispose()
})

test('if the spool file cannot be written, only that log fails, its memory stays bounded, and no file is left', (context) => {
  const log = new ChangeLog(join(folder, 'gone', 'spool'))
  for (let i = 0; i < 40; i++) add(log, 1, 100_000, i)
  equal(log.failure?.sqlState, '53100')
  ok(log.byteLength <= 1024 * 1024)
  equal(log.isEmpty, false)
  throws(() => read(log, false), { sqlState: '53100' })
  log.dispose()
  // The same applies if only the final write, just before reading, fails.
  const short = new ChangeLog(join(folder, 'short'))
  for (let i = 0; i < 2; i++) add(short, 1, 600_000, i)
  equal(short.failure, undefined)
  const write = context.mock.method(fs, 'writeSync', () => {
    throw new Error('no space left on device')
  })
  syncBuiltinESMExports()
  try {
    throws(() => read(short, false), { sqlState: '53100' })
  } finally {
    write.mock.restore()
    syncBuiltinESMExports()
  }
  short.dispose()
  deepEqual(readdirSync(folder), [])
})
