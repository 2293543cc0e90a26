import { equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import pino from 'pino'
import { formatLogLine, serializeError } from './agent-text.ts'

test('the text log shows time, node, level, message and values on one line, and an error’s stack below it', () => {
  const lines: string[] = []
  const log = pino({ base: { node: 'n1' } }, { write: (line: string) => void lines.push(formatLogLine(line)) })
  log.info({ position: 7, file: 'a b' }, 'server is up')
  log.error({ err: new Error('no room') }, 'the agent ends')
  equal(lines[0]?.replace(/^\S+Z/, 'T'), 'T n1 INFO  server is up position=7 file="a b"\n')
  match(lines[1] ?? '', / n1 ERROR the agent ends\n {4}Error: no room\n {4,}at /)
})

test('an error that quotes a large statement takes a few kilobytes in the log', () => {
  const error = Object.assign(new Error('failed'), { code: '22012', where: 'x'.repeat(2 << 20) })
  const line = JSON.stringify(serializeError(error))
  ok(line.length < 10_000)
  match(line, /"message":"failed".*"code":"22012","where":"xxx/)
})
