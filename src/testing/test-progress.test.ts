/** `npm run test:full` resumes where it stopped, but only on the same source with the same settings. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'

interface Progress {
  readonly seed: string
  hasPassed(path: string): boolean
  record(path: string): void
  clear(): void
}

const { openProgress } = (await import(new URL('../../scripts/test/progress.mjs', import.meta.url).href)) as {
  openProgress: (root: string, env: NodeJS.ProcessEnv, drawSeed: () => string) => Progress
}

test('passed files and the seed are remembered until the source, a setting or the requested seed changes', (context) => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-progress-'))
  context.after(() => rmSync(root, { recursive: true }))
  const git = (...args: string[]) =>
    execFileSync('git', ['-c', 'user.name=test', '-c', 'user.email=test@example.org', ...args], {
      cwd: root,
      stdio: 'pipe',
    })
  mkdirSync(join(root, 'dist'))
  writeFileSync(join(root, '.gitignore'), 'dist\n')
  git('init')
  git('add', '.')
  git('commit', '-m', 'first')
  let drawn = 0
  const open = (env = {}): Progress => openProgress(root, { ALLWRITE_THREADS: '2', ...env }, () => String(++drawn))

  open().record('a')
  assert.deepEqual([open().seed, open().hasPassed('a'), open().hasPassed('b')], ['1', true, false])
  for (const env of [{ ALLWRITE_TEST_SEED: '1' }, { TERM: 'dumb' }])
    assert.equal(open(env).hasPassed('a'), true, JSON.stringify(env))
  for (const env of [{ ALLWRITE_TEST_SEED: '99' }, { ALLWRITE_THREADS: '4' }, { ALLWRITE_TEST_CONTROL: '1' }])
    assert.equal(open(env).hasPassed('a'), false, JSON.stringify(env))
  for (const change of [
    () => writeFileSync(join(root, 'new.ts'), ''),
    () => writeFileSync(join(root, 'new.ts'), 'edited'),
    () => writeFileSync(join(root, '.gitignore'), 'dist\nmore\n'),
    () => git('commit', '--allow-empty', '-m', 'second'),
    () => open().clear(),
  ]) {
    open().record('a')
    change()
    assert.equal(open().hasPassed('a'), false, String(change))
  }
})
