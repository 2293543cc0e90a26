import assert from 'node:assert/strict'
import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { rotateLog } from '../../postgres/index.ts'
import { formatJson, formatText, parseEntries, type Entry } from './entries.ts'
import { readLogPages } from './files.ts'
import { LogMerger } from './merge.ts'
import { commandOfDestination, parseLogRetention } from './options.ts'

const parse = (source: string, text: string, timeZone?: string, previousMs = 0): Entry[] =>
  parseEntries({ source, text, timeZone, cursor: undefined, isEnd: true, modifiedMs: 2e12 }, 'm1', previousMs)
const timesOf = (entries: readonly Entry[]): string[] => entries.map(({ timeMs }) => new Date(timeMs).toISOString())

test('the time of a PostgreSQL line is found in any prefix and time zone', () => {
  const noon = ['2027-07-01T12:00:00.000Z']
  for (const prefix of [
    '2027-07-01 12:00:00.000 UTC [7] ',
    'app@shop 2027-07-01 17:30:00 +0530 ',
    '2027-07-01 14:00:00.000 CEST ',
    '1814443200.000 ',
  ])
    assert.deepEqual(
      timesOf(parse('n1/postgres', `${prefix}LOG:  at 2020-01-01 00:00:00 UTC\n`, 'Europe/Berlin')),
      noon,
      prefix,
    )
  const setBack = '2027-10-31 02:50:00 CEST LOG:  a\n2027-10-31 02:10:00 CET LOG:  b\n'
  assert.deepEqual(timesOf(parse('n1/postgres', setBack, 'Europe/Berlin')), [
    '2027-10-31T00:50:00.000Z',
    '2027-10-31T01:10:00.000Z',
  ])
})

test('an entry includes its further lines, and a line without a time precedes the next one', () => {
  const error = '2027-01-01 00:00:00.000 UTC [7] ERROR:  no\n2027-01-01 00:00:00.000 UTC [7] STATEMENT:  select\n\t1'
  assert.deepEqual(
    parse('n1/postgres', `${error}\n`).map(({ level, message }) => [level, message]),
    [['error', error]],
  )
  const entries = parse('proxy', 'Error: crash\n    at main\n2027-01-01T00:00:00.000Z started {"port":1}\nlast words\n')
  assert.deepEqual(
    entries.map(({ timeMs, message, fields }) => [timeMs, message, fields]),
    [
      [Date.UTC(2027, 0), 'Error: crash\n    at main', {}],
      [Date.UTC(2027, 0), 'started', { port: 1 }],
      [2e12, 'last words', {}],
    ],
  )
})

test('text from a client can neither begin a line, control the terminal, nor replace the fields of an entry', () => {
  const [entry] = parse(
    'n1/agent',
    `${JSON.stringify({ level: 40, time: 1, msg: 'a\nb\u001b[2J\r', machine: 'm9', user: 'x\ny' })}\n`,
  )
  assert.equal(
    formatText(entry!),
    '1970-01-01T00:00:00.001Z m1 n1/agent WARN a\n    b\\x1b[2J\\x0d machine="m9" user="x\\ny"\n',
  )
  assert.equal(JSON.parse(formatJson(entry!)).machine, 'm1')
})

function openMachines(t: TestContext, sinceMs = 0) {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  t.after(() => rmSync(root, { recursive: true }))
  const machines = ['m1', 'm2']
  for (const machine of machines) mkdirSync(join(root, machine, 'n1'), { recursive: true })
  const merger = new LogMerger(async (machine, request) => readLogPages(join(root, machine), request), sinceMs)
  return {
    write: (name: string, time: number, msg = 'é'.repeat(500)) =>
      appendFileSync(join(root, name), `${JSON.stringify({ time, msg })}\n`),
    rotate: (name: string, retainBytes = 1e9) =>
      rotateLog(join(root, name), { bytesMax: 1, retainBytes: () => retainBytes }),
    read: async (untilMs?: number) =>
      (await Array.fromAsync(merger.next(machines, untilMs))).flat().map(({ timeMs }) => timeMs),
  }
}

const range = (from: number, to: number): number[] => Array.from({ length: to - from + 1 }, (_, at) => from + at)

test('logs are merged in time order across machines, pages and rotated files', async (t) => {
  const { write, rotate, read } = openMachines(t, 11)
  const names = ['m1/proxy.log', 'm2/n1/agent.log', 'm2/proxy.log']
  for (const time of range(1, 3_000)) {
    write(names[(time % 7) % 3]!, time)
    if (time % 1_100 === 0) await rotate('m1/proxy.log')
  }
  assert.deepEqual(await read(), range(11, 3_000))
  assert.deepEqual(await read(), [])
})

test('a follower gets each entry once, however often the log is rotated meanwhile', async (t) => {
  const { write, rotate, read } = openMachines(t)
  const seen: number[] = []
  let time = 0
  for (const rotations of [0, 1, 0, 3, 1]) {
    for (let count = 0; count <= rotations; count++) {
      write('m1/proxy.log', ++time, 'short')
      if (count < rotations) await rotate('m1/proxy.log')
    }
    seen.push(...(await read()))
  }
  const rotation = rotate('m1/proxy.log')
  for (let round = 0; round < 20; round++) {
    write('m1/proxy.log', ++time, 'short')
    seen.push(...(await read()))
    await new Promise(setImmediate)
  }
  await rotation
  assert.deepEqual([...seen, ...(await read())], range(1, time))
})

test('a follower whose file is deleted continues with the oldest remaining one', async (t) => {
  const { write, rotate, read } = openMachines(t)
  write('m1/proxy.log', 1, 'a')
  await read()
  for (const time of [2, 3, 4]) {
    write('m1/proxy.log', time, 'a')
    await rotate('m1/proxy.log', 42)
  }
  assert.deepEqual(await read(), [3, 4])
})

test('a recent entry waits one round for earlier entries of other logs', async (t) => {
  const { write, read } = openMachines(t)
  write('m1/proxy.log', 20)
  assert.deepEqual(await read(10), [])
  write('m2/proxy.log', 15)
  assert.deepEqual(await read(16), [15, 20])
})

test('an invalid destination or retention is rejected', () => {
  assert.deepEqual(commandOfDestination('tcp://[::1]:601').slice(-3), ['--tcp', '--server=::1', '--port=601'])
  for (const text of ['', 'stderr', 'udp://host', 'tcp://host:0', 'udp://a b:514', '/var/log/allwrite'])
    assert.throws(() => commandOfDestination(text), /invalid log destination/)
  for (const text of ['30d', '1MB', '65GiB']) assert.throws(() => parseLogRetention(text), /invalid/)
})
