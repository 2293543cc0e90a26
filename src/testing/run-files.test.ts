/** Tests scripts/test/run-files.mjs. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import type { TestContext } from 'node:test'
import { isAlive } from './processes.ts'
import { until, untilSucceeds } from './wait.ts'

interface Hung {
  readonly run: ChildProcess
  readonly ended: Promise<unknown>
  readonly pids: readonly number[]
}

/** Runs a test file that hangs after it has evaluated `start`, an expression that returns an array of PIDs. */
const runHanging = async (context: TestContext, start: string, silentMsMax?: number): Promise<Hung> => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-run-files-'))
  context.after(() => rmSync(root, { recursive: true, force: true }))
  mkdirSync(join(root, 'dist'))
  const started = join(root, 'started')
  writeFileSync(
    join(root, 'dist/hangs.mjs'),
    `import { execSync, spawn } from 'node:child_process'
     import { writeFileSync } from 'node:fs'
     writeFileSync(${JSON.stringify(started)}, JSON.stringify(${start}))`,
  )
  const script = new URL('../../scripts/test/run-files.mjs', import.meta.url)
  const code = `import { drain } from '${script.href}'
    await drain(['hangs.mjs'], ${JSON.stringify({ root, results: [], silentMsMax })})`
  const run = spawn(process.execPath, ['--input-type=module', '-e', code], { stdio: 'ignore' })
  const ended = once(run, 'exit')
  const pids = await untilSucceeds('the file has started its processes', (): number[] =>
    JSON.parse(readFileSync(started, 'utf8')),
  )
  assert(pids.every(isAlive))
  return { run, ended, pids }
}

test('terminating the run also terminates the processes that a test file started', async (context) => {
  const { run, ended, pids } = await runHanging(context, `[spawn('sleep', ['50']).pid]`)
  run.kill('SIGTERM')
  await ended
  await until('the processes have exited', () => !pids.some(isAlive), { msMax: 20_000 })
})

test('if a file hangs, the runner also kills its detached and orphaned processes', async (context) => {
  const detached = `spawn('sleep', ['50'], { detached: true, env: { PATH: process.env.PATH } }).pid`
  const orphan = `Number(execSync('setsid sleep 50 >/dev/null 2>&1 & echo $!'))`
  const { ended, pids } = await runHanging(context, `[${detached}, ${orphan}]`, 3000)
  await ended
  await until('the processes have exited', () => !pids.some(isAlive), { msMax: 20_000 })
})
