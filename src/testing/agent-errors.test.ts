import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { appendFileSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import type { TestContext } from 'node:test'
import pino from 'pino'
import { serverLost, watchAgentErrors } from './agent-errors.ts'

// The tier `testing` may not import from `control` statically.
const { formatLogLine } = await import(new URL('../control/logs/agent-text.js', import.meta.url).href)

/** Creates a cluster directory, and a logger that writes to n1's log as an agent does. */
const setUp = (context: TestContext, format = 'json') => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-agent-errors-'))
  context.after(() => rmSync(dir, { recursive: true }))
  mkdirSync(join(dir, 'n1'))
  const path = join(dir, 'n1/agent.log')
  const write = (line: string) => appendFileSync(path, format === 'json' ? line : formatLogLine(line))
  return { dir, path, log: pino({ base: { node: 'n1' } }, { write }) }
}

const withoutTime = (entries: readonly string[]) => entries.map((entry) => entry.replace(/^\S+ /, ''))

for (const format of ['json', 'text']) {
  test(`only undeclared ERROR entries of a ${format} log are unexpected`, (context) => {
    const { dir, log } = setUp(context, format)
    const errors = watchAgentErrors(dir, [/declared at the start/])
    log.warn({ err: new Error('an ERROR in a warning') }, 'ERROR is only a word here')
    log.error('declared at the start')
    log.error({ err: new Error('PostgreSQL exited') }, 'agent is exiting after a fatal error')
    log.error({ err: new TypeError('a "bug"'), pid: 7 }, 'agent is exiting after a fatal error')
    errors.expect(serverLost)
    assert.deepEqual(withoutTime(errors.unexpected()), [
      'n1 ERROR agent is exiting after a fatal error pid=7: TypeError: a "bug"',
    ])
  })
}

test('a truncated entry is allowed only after the loss of a server, and only if it shows no programming error', (context) => {
  const { dir, path } = setUp(context)
  const errors = watchAgentErrors(dir)
  appendFileSync(path, '{"level":50,"err":{"type":"AllwriteError","message":"No space left on\n')
  appendFileSync(path, '{"level":50,"err":{"type":"TypeError"\n')
  assert.equal(errors.unexpected().length, 2)
  errors.expect(serverLost)
  assert.deepEqual(errors.unexpected(), ['ERROR in a truncated line: {"level":50,"err":{"type":"TypeError"'])
})

test('entries from before the watch and from an ignored period are allowed, and a rotated log is read', async (context) => {
  const { dir, path, log } = setUp(context)
  log.error('copied')
  const errors = watchAgentErrors(dir)
  log.error('before')
  await errors.ignoreDuring(() => Promise.resolve(log.error('during')))
  renameSync(path, `${path}.1`)
  log.error('after')
  assert.deepEqual(withoutTime(errors.unexpected()), ['n1 ERROR before', 'n1 ERROR after'])
})

test('an unexpected entry fails a test file whose tests pass, and its later hooks still run', (context) => {
  const { dir, path } = setUp(context)
  const code = `import { appendFileSync } from 'node:fs'
    import { after, test } from 'node:test'
    import { watchAgentErrors } from '${new URL('agent-errors.js', import.meta.url).href}'
    const errors = watchAgentErrors(${JSON.stringify(dir)})
    test('passes', () => appendFileSync(${JSON.stringify(path)}, '2026-01-31T12:00:00.000Z n1 ERROR surprise\\n'))
    after(() => errors.check())
    after(() => console.error('cleaned up'))`
  const { status, stderr } = spawnSync(process.execPath, ['--input-type=module', '-e', code], { encoding: 'utf8' })
  assert.equal(status, 1)
  assert.match(stderr, /^not ok - an agent logged an unexpected ERROR\n[^]*n1 ERROR surprise\n[^]*cleaned up/)
})
