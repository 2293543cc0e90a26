/**
 * Reads this machine's log files in pages, while their processes write and rotate them (postgres/log-rotation.ts).
 *
 * A rotation copies a log, so a file is recognized by its first bytes and not by its name or inode. The reader keeps no state: its
 * caller, which may be on another machine, passes a cursor for each log.
 *
 * @module
 */
import { closeSync, fstatSync, openSync, readFileSync, readSync, readdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import * as v from 'valibot'
import { systemCode } from '../../postgres/index.ts'

const count = v.pipe(v.number(), v.safeInteger(), v.minValue(0))

/** `number` is 0 for the current file. A rotation raises it. `head` has the first bytes of the file, as latin1. */
const cursorSchema = v.object({ number: count, head: v.string(), offset: count })
export type Cursor = v.InferOutput<typeof cursorSchema>

export const cursorsSchema = v.record(v.string(), cursorSchema)

export const logRequestSchema = v.object({
  /** By source. A log without a cursor starts at its oldest file that was written after `sinceMs`. */
  cursors: cursorsSchema,
  /** The sources that are not wanted now. */
  skipped: v.array(v.string()),
  sinceMs: v.number(),
})
export type LogRequest = v.InferOutput<typeof logRequestSchema>

export interface Page {
  /** Such as `proxy` or `n1/postgres`. */
  readonly source: string
  /** Whole entries, unless one is longer than a page. */
  readonly text: string
  readonly cursor: Cursor | undefined
  /** True if the log had nothing more at the time. */
  readonly isEnd: boolean
  /** The time of the file's last write, in Unix ms. */
  readonly modifiedMs: number
  /** PostgreSQL's log_timezone, if it is known. */
  readonly timeZone?: string | undefined
}

const pageBytes = 256 * 1024
const headBytes = 256

/** Returns the next page of each log in a cluster's directory. @throws the system's error */
export function readLogPages(dir: string, { cursors, skipped, sinceMs }: LogRequest): Page[] {
  const nodes = readdirSync(dir).filter((name) => /^n\d+$/.test(name))
  const sources = [
    'supervisor',
    'proxy',
    'journal',
    'link',
    'etcd',
    ...nodes.flatMap((node) => [`${node}/agent`, `${node}/postgres`]),
  ]
  return sources
    .filter((source) => !skipped.includes(source))
    .map((source) => {
      const path = join(dir, source === 'etcd' ? 'etcd/etcd.log' : `${source}.log`)
      const page = readPage(path, cursors[source] ?? firstCursor(path, sinceMs))
      const timeZone = source.endsWith('/postgres') && page.text !== '' ? timeZoneOf(dirname(path)) : undefined
      return Object.assign(page, { source, timeZone })
    })
}

class LogFile implements Disposable {
  readonly number: number
  readonly head: string
  readonly size: number
  readonly modifiedMs: number
  readonly #fd: number

  constructor(number: number, fd: number) {
    this.number = number
    this.#fd = fd
    this.head = this.read(0, headBytes).toString('latin1')
    ;({ size: this.size, mtimeMs: this.modifiedMs } = fstatSync(fd))
  }

  get start(): Cursor {
    return { number: this.number, head: this.head, offset: 0 }
  }

  read(position: number, length: number): Buffer {
    const buffer = Buffer.allocUnsafe(length)
    return buffer.subarray(0, readSync(this.#fd, buffer, 0, length, position))
  }

  [Symbol.dispose](): void {
    closeSync(this.#fd)
  }
}

/** Yields the files that are not empty, from a number to the oldest. A rotation renames in the same direction, so none is missed. */
function* filesOf(path: string, from: number): Generator<LogFile> {
  for (let [number, missing] = [from, 0]; missing < 2; number++) {
    let fd: number
    try {
      fd = openSync(number === 0 ? path : `${path}.${number}`, 'r')
    } catch (thrown) {
      if (systemCode(thrown) !== 'ENOENT') throw thrown
      missing++
      continue
    }
    missing = 0
    using file = new LogFile(number, fd)
    if (file.head !== '') yield file
  }
}

function firstCursor(path: string, sinceMs: number): Cursor | undefined {
  let first: Cursor | undefined
  for (const file of filesOf(path, 0)) {
    if (file.modifiedMs < sinceMs) break
    first = file.start
  }
  return first
}

function readPage(path: string, cursor: Cursor | undefined): Omit<Page, 'source'> {
  const moveTo = (next: Cursor | undefined) => ({ text: '', cursor: next ?? cursor, isEnd: !next, modifiedMs: 0 })
  if (cursor === undefined) return moveTo(undefined)
  let newer: Cursor | undefined
  for (const file of filesOf(path, Math.max(cursor.number - 2, 0))) {
    if (file.number < cursor.number || !file.head.startsWith(cursor.head) || file.size < cursor.offset) {
      newer = file.start
      continue
    }
    const { number, head, modifiedMs } = file
    const bytes = file.read(cursor.offset, Math.min(pageBytes, file.size - cursor.offset))
    // The file has just been truncated. Its copy has the rest.
    if (file.read(0, head.length).toString('latin1') !== head) return moveTo(cursor)
    if (bytes.length === 0 && number > 0)
      // If the newer file has the same beginning, it is the original of this copy, and is about to be truncated.
      return moveTo(newer?.number === 0 && newer.head === head ? { ...cursor, number: 0 } : newer)
    const isFull = bytes.length === pageBytes
    const length = number > 0 && !isFull ? bytes.length : wholeLength(bytes, isFull)
    const next = { number, head, offset: cursor.offset + length }
    return { text: bytes.toString('utf8', 0, length), cursor: next, isEnd: number === 0 && !isFull, modifiedMs }
  }
  // Retention has deleted the file, so all the remaining ones are newer.
  return moveTo(firstCursor(path, 0))
}

/** Returns the length of the whole lines. A full page ends before its last entry, whose further lines would begin with white space. */
function wholeLength(bytes: Buffer, isFull: boolean): number {
  const lines = bytes.lastIndexOf('\n') + 1
  if (!isFull) return lines
  for (let end = lines; end > 1; end = bytes.lastIndexOf('\n', end - 2) + 1) if ((bytes[end] ?? 0) > 0x20) return end
  // Do not split a character of UTF-8.
  return (
    lines ||
    Math.max(
      bytes.findLastIndex((byte) => byte >> 6 !== 0b10),
      pageBytes - 4,
    )
  )
}

/** The user's settings override the value that initdb has chosen. */
function timeZoneOf(nodeDir: string): string | undefined {
  try {
    const text = ['postgresql.conf', 'allwrite.conf'].map((name) => readFileSync(join(nodeDir, 'pgdata', name), 'utf8'))
    return [...text.join('\n').matchAll(/^log_timezone = '?([^'\s]+)/gm)].at(-1)?.[1]
  } catch {
    return undefined
  }
}
