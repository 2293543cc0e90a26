import assert from 'node:assert/strict'
import {
  closeSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  readdirSync,
  rmSync,
  statSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { setImmediate as nextTick } from 'node:timers/promises'
import { rotateLog } from './log-rotation.ts'

const openLog = (t: TestContext): { path: string; write: (text: string) => void } => {
  const directory = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  const path = join(directory, 'log')
  const fd = openSync(path, 'a')
  t.after(() => {
    closeSync(fd)
    rmSync(directory, { recursive: true })
  })
  return { path, write: (text) => void writeSync(fd, text) }
}

test('a log within its bound, or a missing one, is left alone', async (t) => {
  const { path, write } = openLog(t)
  write('0123456789')
  await rotateLog(path, { bytesMax: 10 })
  await rotateLog(`${path}.missing`, { bytesMax: 10 })
  assert.equal(readFileSync(path, 'utf8'), '0123456789')
  assert.equal(existsSync(`${path}.1`), false)
})

test('rotation keeps all bytes in a private file, and the writer continues at the start of the log', async (t) => {
  const { path, write } = openLog(t)
  write('kept 0123456789')
  await rotateLog(path, { bytesMax: 10 })
  write('after')
  assert.deepEqual([readFileSync(`${path}.1`, 'utf8'), readFileSync(path, 'utf8')], ['kept 0123456789', 'after'])
  assert.equal(statSync(`${path}.1`).mode & 0o777, 0o600)
})

test('rotated files are kept until they make up the retention, and a flood keeps only its end', async (t) => {
  const { path, write } = openLog(t)
  const rotate = async (text: string, retainBytes: number): Promise<string[]> => {
    write(text)
    await rotateLog(path, { bytesMax: 2, retainBytes: () => retainBytes })
    return readdirSync(dirname(path))
      .filter((name) => name !== 'log')
      .map((name) => `${name} ${readFileSync(join(dirname(path), name), 'utf8')}`)
  }
  for (const text of ['aaa', 'bbb', 'ccc']) await rotate(text, 7)
  assert.deepEqual(await rotate('ddd', 7), ['log.1 ddd', 'log.2 ccc', 'log.3 bbb'])
  assert.deepEqual(await rotate('eee', 6), ['log.1 eee', 'log.2 ddd'])
  assert.deepEqual(await rotate('lost 12345678', 6), ['log.1 12345678'])
})

test('lines that the process writes during a rotation are kept', async (t) => {
  const { path, write } = openLog(t)
  const bytesMax = 4 * 1024 * 1024
  write('x'.repeat(bytesMax + 1))
  const rotation = rotateLog(path, { bytesMax }).then(() => true)
  let written = ''
  for (let line = 0; !(await Promise.race([rotation, nextTick(false)])); line++) {
    write(`${line}\n`)
    written += `${line}\n`
  }
  assert.notEqual(written, '')
  assert.equal((readFileSync(`${path}.1`, 'utf8') + readFileSync(path, 'utf8')).replace(/^x+/, ''), written)
})

test('a log is emptied even if its copy cannot be written', async (t) => {
  const { path, write } = openLog(t)
  mkdirSync(`${path}.1`)
  write('more than ten bytes')
  await rotateLog(path, { bytesMax: 10 })
  assert.equal(statSync(path).size, 0)
})
