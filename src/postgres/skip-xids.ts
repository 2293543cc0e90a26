/**
 * Moves the transaction ID counter of a stopped server forward, with pg_resetwal.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { appendFileSync, existsSync, readdirSync, truncateSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import type { PostgresBinaries } from './binaries.ts'
import { syncTree } from './data-dir.ts'
import { ensureOwned, serverIdentity } from './identity.ts'
import { errorTextOf } from './system-error.ts'

const xidsPerEpoch = 2 ** 32
const firstNormalXid = 3
/** A file of pg_xact has 32 pages, with two bits for each transaction. */
const segmentBytes = 32 * 8192
const xidsPerSegment = segmentBytes * 4
/** Half of the distance at which PostgreSQL stops assigning IDs. */
const ageMax = 2 ** 30

/**
 * Skips `count` transaction IDs, and discards the WAL. The call can be repeated after a crash.
 * @param count at least 2^20, so that the counter reaches a new file of pg_xact
 * @returns false, without a change, if the server still needs its WAL, is close to wraparound or has no pg_resetwal
 * @throws AllwriteError postgres if a program fails
 */
export async function skipXids(binaries: PostgresBinaries, dataDir: string, count: number): Promise<boolean> {
  const needsWal = ['pg_replslot', 'pg_twophase'].some((name) => readdirSync(join(dataDir, name)).length > 0)
  if (needsWal || !existsSync(programOf(binaries, 'pg_resetwal'))) return false
  const control = await run(binaries, 'pg_controldata', [dataDir])
  if (!/^Database cluster state: +shut down$/m.test(control)) return false
  const [epoch, next] = numbersOf(control, /NextXID: +(\d+):(\d+)/)
  const [oldest] = numbersOf(control, /oldestXID: +(\d+)/)
  if (((next! - oldest!) >>> 0) + count > ageMax) return false
  const xid = Math.max((next! + count) % xidsPerEpoch, firstNormalXid)
  await createStatusFile(dataDir, xid)
  await run(binaries, 'pg_resetwal', ['-e', String(epoch! + Number(xid < next!)), '-x', String(xid), dataDir])
  return true
}

/** The server reads the status page of its next ID when it starts. */
async function createStatusFile(dataDir: string, xid: number): Promise<void> {
  const segment = Math.floor(xid / xidsPerSegment)
  const path = join(dataDir, 'pg_xact', segment.toString(16).toUpperCase().padStart(4, '0'))
  appendFileSync(path, '', { mode: 0o600 })
  truncateSync(path, segmentBytes)
  ensureOwned(path, serverIdentity())
  await syncTree(dirname(path))
}

const programOf = (binaries: PostgresBinaries, name: string): string => join(dirname(binaries.postgres), name)

async function run(binaries: PostgresBinaries, name: string, args: readonly string[]): Promise<string> {
  const identity = serverIdentity()
  const options = { cwd: '/', env: { LC_ALL: 'C', ...binaries.env }, uid: identity?.uid, gid: identity?.gid }
  try {
    return (await promisify(execFile)(programOf(binaries, name), args, options)).stdout
  } catch (thrown) {
    throw new AllwriteError('postgres', `${name} failed`, { detail: errorTextOf(thrown).slice(-1000), cause: thrown })
  }
}

function numbersOf(control: string, pattern: RegExp): readonly number[] {
  const match = pattern.exec(control)
  if (match === null) throw new AllwriteError('postgres', `pg_controldata printed nothing that matches ${pattern}`)
  return match.slice(1).map(Number)
}
