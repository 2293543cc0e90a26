import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import { lockJournalDirectory } from './lock.ts'
import { temporaryDirectory } from './testing/helpers.ts'

test('a second lock on a directory fails until the first is released', async () => {
  using directory = temporaryDirectory()
  {
    await using first = await lockJournalDirectory(directory.path)
    assert(first)
    await assert.rejects(lockJournalDirectory(directory.path), {
      code: 'unavailable',
      message: /in use by another process$/,
    })
  }
  await using again = await lockJournalDirectory(directory.path)
  assert(again)
})

test('a process in another container, invisible from here, holds the lock until it is killed', async (t) => {
  using directory = temporaryDirectory()
  const other = spawn('flock', ['--no-fork', '-x', directory.path, 'sh', '-c', 'echo locked; exec sleep 600'], {
    stdio: ['ignore', 'pipe', 'ignore'],
    detached: true,
  })
  const end = (): boolean => process.kill(-(other.pid ?? 0), 'SIGKILL')
  t.after(() => other.signalCode ?? end())
  await once(other.stdout, 'data')
  await assert.rejects(lockJournalDirectory(directory.path), { code: 'unavailable' })
  end()
  await once(other, 'exit')
  await using lock = await lockJournalDirectory(directory.path)
  assert(lock)
})
