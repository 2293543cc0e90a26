import { deepEqual } from 'node:assert/strict'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { readBackupRanges, writeBackupRanges, writeBackupState } from './backup-state.ts'

test('the recorded backups follow pruning, and only the followed destination extends to the archived position', (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  t.after(() => rmSync(dir, { recursive: true }))
  const point = (at: number) => ({ position: at, ms: at })
  const range = (from: number, to = from) => ({ from: point(from), to: point(to) })
  // An earlier release wrote only this file.
  writeBackupState(dir, 'backup', point(1))
  deepEqual(readBackupRanges(dir), [range(1)])

  writeBackupRanges(dir, 'bucket', [range(1, 2)], true)
  writeBackupRanges(dir, 'directory', [range(3)], false)
  writeBackupState(dir, 'archived', point(9))
  deepEqual(readBackupRanges(dir), [range(1, 9), range(3)])
  writeBackupRanges(dir, 'bucket', [range(5, 6)], false)
  deepEqual(readBackupRanges(dir), [range(3), range(5, 9)])

  writeFileSync(join(dir, 'backups.json'), '[{"ranges":[{}]}]')
  deepEqual(readBackupRanges(dir), [range(1)])
})
