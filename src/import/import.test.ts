import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { parseConninfo } from '../wire/libpq/conninfo.ts'
import { formatConninfo, inParallel } from './connection.ts'
import { createSplitter, joinPieces } from './copy.ts'
import { fingerprintOf, parseListing } from './dump.ts'

test('the parts of a copy consist of whole rows, wherever the network splits them', async () => {
  const text = 'one\ntwo\n\nthree and a half\nfour\n'
  for (let pieceBytes = 1; pieceBytes <= text.length; pieceBytes++) {
    const pieces = (text.match(new RegExp(`[^]{1,${pieceBytes}}`, 'g')) ?? []).map((piece) => Buffer.from(piece))
    const splitter = createSplitter(Readable.from(pieces)[Symbol.asyncIterator]())
    const parts: string[] = []
    while (await splitter.hasMore()) parts.push((await Array.fromAsync(splitter.take(5))).join(''))
    assert.deepEqual(parts, ['one\ntwo\n', '\nthree and a half\n', 'four\n'])
  }
})

test('only the last message of a copy is short', async () => {
  const pieces = Readable.from(['a', 'bc', 'defg', 'h', 'i'].map((text) => Buffer.from(text)))
  assert.deepEqual((await Array.fromAsync(joinPieces(pieces, 3))).map(String), ['abc', 'defg', 'hi'])
})

test('a comment and privileges stay with their object, and equal titles are numbered', () => {
  const listing = `; Archive created
7; 1259 16400 TABLE public t app
9; 0 0 COMMENT public TABLE t app
10; 0 0 ACL public TABLE t app
11; 826 16500 DEFAULT ACL - DEFAULT PRIVILEGES FOR TABLES app
12; 1259 16401 TABLE public t app
`
  assert.deepEqual(
    parseListing(listing).map(({ title, dumpIds }) => [title, dumpIds]),
    [
      ['TABLE public t app', [7, 9, 10]],
      ['DEFAULT ACL - DEFAULT PRIVILEGES FOR TABLES app', [11]],
      ['TABLE public t app (2)', [12]],
    ],
  )
})

test('a fingerprint changes only for the object whose SQL has changed', () => {
  const object = (name: string, sql: string): string =>
    `\n--\n-- Name: ${name}; Type: TABLE; Schema: public; Owner: app\n--\n\n${sql}\n\n`
  const end = '\n--\n-- PostgreSQL database dump complete\n--\n\n'
  const first = fingerprintOf(`-- Dumped from 15.1\n${object('a', 'one')}${object('b', 'two')}${end}`)
  const second = fingerprintOf(
    `-- Dumped from 15.2\n${object('a', 'other')}${object('b', 'two')}${object('c', '')}${end}`,
  )
  assert.deepEqual(
    Object.keys(second).filter((name) => first[name] !== second[name]),
    ['a; Type: TABLE; Schema: public', 'c; Type: TABLE; Schema: public'],
  )
})

test('a formatted connection string has the same meaning as the URL', () => {
  const conninfo = parseConninfo('postgres://me:it%27s%20%5C@one:1,two:2/a%20b?sslmode=require&connect_timeout=3')
  assert.deepEqual(parseConninfo(formatConninfo(conninfo)), conninfo)
})

test('after a failure, workers finish their items and take no more', async () => {
  const finished: number[] = []
  const work = inParallel(2, [1, 2, 3, 4], async (items) => {
    for (const item of items) {
      if (item === 1) throw new Error('the first item')
      await new Promise(setImmediate)
      finished.push(item)
    }
  })
  await assert.rejects(work, /the first item/)
  assert.deepEqual(finished, [2])
})
