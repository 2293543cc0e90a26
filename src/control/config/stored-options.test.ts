import { deepEqual, throws } from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { test, type TestContext } from 'node:test'
import { readStartOptions } from '../cli/run-options.ts'
import { writeClusterFile } from '../data-dir/cluster-dir.ts'
import type { Fields } from '../json.ts'
import type { UpOptions } from './options.ts'
import { writeStoredOptions } from './stored-options.ts'

/** Returns a function that reads and stores the options of a start, in a directory that has had its first start. */
function afterFirstStart(context: TestContext): (fields: Fields) => UpOptions {
  const data = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  context.after(() => rmSync(data, { recursive: true }))
  const start = (fields: Fields): UpOptions => {
    const options = readStartOptions({ ...fields, data })
    writeStoredOptions(data, options.stored ?? {})
    return options
  }
  start({ backupTo: 'b', backupEvery: 1e3, backupRetain: 9e9, tlsCert: 'c', tlsKey: 'k', backtrackWindow: 7 })
  writeClusterFile(data, { members: [1], nextNode: 2, basePort: 1, fsync: true })
  return start
}

test('a restart keeps the backups, TLS and retention periods of the previous start', (context) => {
  const start = afterFirstStart(context)
  start({ backupEvery: 2e3, backupTo: '' })
  const { backupTo, backupSchedule, tlsCert, backtrackMs } = start({})
  deepEqual(
    [backupTo, backupSchedule, tlsCert, backtrackMs],
    [resolve('b'), { everyMs: 2e3, retainMs: 9e9 }, resolve('c'), 7],
  )
})

test('--forget turns an option off permanently, together with those that depend on it', (context) => {
  const start = afterFirstStart(context)
  throws(() => start({ forget: ['backups'] }), /cannot forget "backups"/)
  start({ forget: ['backup-to', 'tls-cert'] })
  deepEqual(start({}).stored, { 'backtrack-window': 7 })
  deepEqual(start({ forget: 'all', readerLag: 1 }).stored, { 'reader-lag': 1 })
})
