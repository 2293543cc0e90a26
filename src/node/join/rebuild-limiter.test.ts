import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { position } from '../../core/ids.ts'
import type { Inconsistency } from '../status.ts'
import {
  backoffMs,
  delayMsMax,
  recordDivergence,
  recordRebuild,
  stableMs,
  waitUntilRebuildIsDue,
} from './rebuild-limiter.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-rebuilds-'))
after(() => rmSync(root, { recursive: true, force: true }))

/** Returns a node with a simulated wall clock. */
const createNode = () => {
  const nodeDir = mkdtempSync(join(root, 'n'))
  const clock = { ms: 0 }
  const diverge = (): number => recordDivergence(nodeDir, position(7), clock.ms)
  return {
    clock,
    file: join(nodeDir, 'trips'),
    diverge,
    /** Diverges, waits and is rebuilt. Returns the delay. */
    cycle(copyMs = 1_000): number {
      const delayMs = diverge()
      clock.ms += delayMs + copyMs
      recordRebuild(nodeDir, { at: clock.ms, copyMs })
      return delayMs
    },
    /** Waits, while each reading of the monotonic clock advances it by `stepMs`. Returns the reports. */
    async wait(stepMs: number, onReport = (): void => undefined): Promise<Inconsistency[]> {
      const reports: Inconsistency[] = []
      let now = 0
      const onInconsistent = (report: Inconsistency): void => {
        reports.push(report)
        onReport()
      }
      const { signal } = new AbortController()
      const options = { nodeDir, onInconsistent, now: () => (now += stepMs), wallClock: () => clock.ms, signal }
      await waitUntilRebuildIsDue(options, 'could not apply position 7')
      return reports
    },
  }
}

test('a node that keeps diverging is always rebuilt, after a delay that grows up to a limit', () => {
  const node = createNode()
  const seconds = Array.from({ length: 40 }, () => node.cycle() / 1000)
  deepEqual(seconds.slice(0, 10), [0, 15, 30, 60, 120, 240, 480, 960, 1920, 3600])
  deepEqual(new Set(seconds.slice(10)), new Set([3600]))
  equal((JSON.parse(readFileSync(node.file, 'utf8')) as unknown[]).length, 16, 'the file is bounded')
})

test('after a stable period, the next rebuild starts at once', () => {
  const node = createNode()
  for (let i = 0; i < 5; i++) node.cycle()
  node.clock.ms += 2 * stableMs
  deepEqual([node.cycle(), node.cycle()], [0, backoffMs.first])
})

test('the donor gets a pause as long as the last copy, up to a limit', () => {
  const node = createNode()
  node.cycle(2 * stableMs)
  equal(node.cycle(10 * delayMsMax), 2 * stableMs)
  equal(node.cycle(), delayMsMax)
})

test('a wait reports its cause and its end, which a restart keeps and a clock change cannot extend', async () => {
  const node = createNode()
  node.diverge()
  deepEqual(await node.wait(0), [], 'the first rebuild does not wait')
  node.diverge()
  node.clock.ms = 5_000
  const [report] = await node.wait(backoffMs.first)
  equal(report?.rebuildAt, '1970-01-01T00:00:15.000Z')
  match(report.note, /^could not apply position 7\. .* 2 times in a row.* until 1970-01-01T00:00:15/)
  ok(report.note.includes(node.file))
  node.clock.ms = -3_600_000
  equal((await node.wait(backoffMs.first))[0]?.rebuildAt, '1969-12-31T23:00:15.000Z')
  node.clock.ms = backoffMs.first
  deepEqual(await node.wait(0), [])
})

test('deleting the file ends a wait', async () => {
  const node = createNode()
  node.cycle()
  node.diverge()
  equal((await node.wait(0, () => rmSync(node.file))).length, 1)
})

test('the file of release 0.3.0 is understood, and a damaged file counts as empty', async () => {
  const node = createNode()
  writeFileSync(node.file, '[{"position":7,"at":0}]')
  deepEqual(await node.wait(0), [])
  equal(node.diverge(), backoffMs.first)
  writeFileSync(node.file, '[{"posi')
  equal(node.diverge(), 0)
})
