/** Tests how scripts/test.mjs plans shards, retries failed files and judges skips. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'

const urlOf = (name: string): string => new URL(`../../scripts/test/${name}.mjs`, import.meta.url).href
const { durationLookup } = await import(urlOf('durations'))
const { isEntirelyQuick, listTestFiles } = await import(urlOf('files'))
const { estimateSeconds, planShards, wrapShardNumber } = await import(urlOf('plan'))
const { retryFailures } = await import(urlOf('retry'))
const { readAllowedSkips, unlistedSkips } = await import(urlOf('skips'))

const estimate = (durations: Record<string, number>): number =>
  estimateSeconds(Object.keys(durations), durationLookup(durations))

test('the estimate runs files in two lanes, longest first, and adds the files that run alone', () => {
  const own = { 'test/full/a.test.js': 10, 'test/full/b.test.js': 20, 'test/full/c.test.js': 30 }
  assert.equal(estimate(own), 30)
  assert.equal(estimate({ ...own, 'test/full/hung.test.js': 7, 'test/full/life.test.js': 8 }), 45)
  assert.equal(estimate({ ...own, 'core/a.test.js': 4, 'core/b.pg.test.js': 5 }), 35)
})

test('the estimate runs the files of the shared cluster in one lane', () => {
  const shared = { 'test/full/shared/a.test.js': 100, 'test/full/shared/b.test.js': 100 }
  assert(estimate(shared) > 200)
  assert.equal(estimate({ ...shared, 'test/full/c.test.js': 150 }), estimate(shared))
})

test('shards are balanced, stay within the limit, and do not depend on the order of the files', () => {
  const files = [1, 2, 3, 4, 5, 6, 7, 8].map((name) => `test/full/${name}.test.js`)
  const shards = planShards(files, () => 100, 300)
  assert.deepEqual(shards, [files.slice(0, 4), files.slice(4)])
  assert.deepEqual(
    planShards(files.toReversed(), () => 100, 300),
    shards,
  )
})

test('a file that exceeds the limit gets its own shard', () => {
  const durations = { 'test/full/a.test.js': 10, 'test/full/b.test.js': 500, 'test/full/c.test.js': 10 }
  const files = Object.keys(durations)
  assert.deepEqual(
    planShards(files, durationLookup(durations), 300),
    files.map((path) => [path]),
  )
})

test('a file without a recorded duration gets a default', () => {
  for (const path of ['core/new.test.js', 'test/full/new.test.js']) assert(durationLookup({})(path) > 0)
})

test('consecutive commit counts select every shard in turn', () => {
  assert.deepEqual(
    [1, 2, 3, 4, 3000, 3001].map((count) => wrapShardNumber(count, 3)),
    [1, 2, 3, 1, 3, 1],
  )
})

test('every file that npm test omits entirely or in part is in one shard of at most 20 minutes', () => {
  const omitted = listTestFiles().filter((path: string) => !isEntirelyQuick(path))
  const shards = planShards(omitted, durationLookup())
  assert.deepEqual(shards.flat(), omitted)
  assert(omitted.includes('control/cli/cli.test.js'), 'a file that is marked for the full suite')
  assert(!omitted.includes('testing/test-runner.test.js'))
  for (const files of shards) assert(estimateSeconds(files, durationLookup()) <= 20 * 60, `split ${files}`)
})

const passed = (path: string) => ({ path, code: 0, output: 'ok 1 - a\n# tests 1\n# pass 1\n# fail 0\n', seconds: 1 })
const failed = (path: string) => ({ path, code: 1, output: 'not ok 1 - a\n# tests 1\n# fail 1\n', seconds: 1 })

test('a file that passes on its second run is reported as flaky, and the closing counts show no failure', async () => {
  const rerun: string[] = []
  const results = await retryFailures([passed('a'), failed('b')], (path: string) => {
    rerun.push(path)
    return passed(path)
  })
  assert.deepEqual(rerun, ['b'])
  const code = `import { printReport } from '${urlOf('report')}'; printReport(${JSON.stringify(results)}, 1)`
  const report = execFileSync(process.execPath, ['--input-type=module', '-e', code], { encoding: 'utf8' })
  assert.match(report, /^# flaky: b .*\n# +not ok 1 - a$/m)
  assert.match(report, /\n# tests 2\n# suites 0\n# pass 2\n# fail 0\n(# \w+ \d+\n)+$/)
})

test('a file that fails twice stays failed, and no further file is retried', async () => {
  const rerun: string[] = []
  const results = await retryFailures([failed('a'), failed('b')], (path: string) => {
    rerun.push(path)
    return failed(path)
  })
  assert.deepEqual([rerun, results], [['a'], [failed('a'), failed('b')]])
})

test('if the run is interrupted before the retry, the first failure stands', async () => {
  assert.deepEqual(await retryFailures([failed('a')], () => undefined), [failed('a')])
})

test('a skip is allowed only in the listed file and with the listed message', () => {
  const output = 'ok 1 - runs\n    ok 1 - nested # SKIP no loop devices\nok 2 - silent # SKIP\n'
  const unlisted = unlistedSkips(
    ['a', 'b'].map((path) => ({ path, output })),
    [{ file: 'a', message: 'no loop devices' }],
  )
  assert.deepEqual(unlisted, [
    { path: 'a', name: 'silent', message: '' },
    { path: 'b', name: 'nested', message: 'no loop devices' },
    { path: 'b', name: 'silent', message: '' },
  ])
})

test('every allowed skip names an existing file and gives a reason', () => {
  const files = listTestFiles()
  for (const { file, reason } of readAllowedSkips()) assert(files.includes(file) && reason, file)
})
