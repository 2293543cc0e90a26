import assert from 'node:assert/strict'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { setMachineAside } from '../data-dir/cluster-dir.ts'
import { reportLostTransactions } from './lost-report.ts'

test('a report fails if the machine moves its data meanwhile, because it could omit commits', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-lost-report-'))
  t.after(() => rmSync(dir, { recursive: true }))
  setMachineAside(dir)
  mkdirSync(join(dir, 'journal'))
  const report = (write: () => unknown) => reportLostTransactions(dir, { format: 'json', write, warn: assert.fail })
  await assert.rejects(
    report(() => setMachineAside(dir)),
    { code: 'unavailable', hint: /run the command again/ },
  )
  await report(() => undefined)
})
