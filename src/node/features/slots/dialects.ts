/**
 * The parts of each output plugin's format that contain an LSN or a transaction ID, and so differ between servers. Pure.
 *
 * Sources: PostgreSQL manual, "Logical Replication Message Formats", and contrib/test_decoding.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { postgresTimestamp } from '../../../wire/pgoutput/copy-stream.ts'
import { booleanOf, hiddenMessagePrefix, type CommandOptions } from '../../feature-api.ts'
import type { RecordLabel } from './labels.ts'

/** The meaning of one piece of a plugin's output. */
export type Output =
  | { readonly kind: 'begin'; readonly xid: number }
  | { readonly kind: 'commit' | 'ignored' }
  | { readonly kind: 'hidden message'; readonly content: Buffer }
  | { readonly kind: 'message' }
  /** The plugin describes a relation only before its first change. The descriptions of its types precede that. */
  | { readonly kind: 'type' }
  | { readonly kind: 'relation'; readonly relation: number }
  | { readonly kind: 'change'; readonly relations: readonly number[] }

export interface Dialect {
  /** The options for the server. They turn off everything that shows a transaction before it has committed. */
  readonly options: CommandOptions
  readonly showsMessages: boolean
  classify(data: Buffer): Output
  begin(record: RecordLabel): Buffer
  commit(record: RecordLabel): Buffer
  /** Returns the server's output for a transactional message, with the given LSN. */
  moveMessage(data: Buffer, lsn: bigint): Buffer
  /** Builds the output for a non-transactional message. */
  message(prefix: Buffer, content: Buffer, lsn: bigint): Buffer
}

const isOn = (options: CommandOptions, name: string, byDefault = false): boolean => {
  const value = options.get(name)
  if (value === undefined) return byDefault
  const parsed = value === '' || booleanOf(value)
  if (parsed !== undefined) return parsed
  throw new AllwriteError('protocol', `could not parse value "${value}" for parameter "${name}"`, { sqlState: '22023' })
}

const rejectOriginFilter = (option: string): never => {
  throw new AllwriteError('unsupported', `${option} is not supported for a cluster slot`, {
    detail: 'The changes of subscriptions cannot be told from those of other clients.',
    hint: 'Omit the option.',
  })
}

const withOptions = (options: CommandOptions, changes: Readonly<Record<string, string | undefined>>): CommandOptions =>
  new Map(
    [...new Map([...options, ...Object.entries(changes)])].filter(
      (entry): entry is [string, string] => entry[1] !== undefined,
    ),
  )

const uint64 = (value: bigint): Buffer => {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64BE(value)
  return bytes
}

const uint32 = (value: number): Buffer => uint64(BigInt(value)).subarray(4)

function classifyPgoutput(data: Buffer): Output {
  switch (String.fromCharCode(data[0] ?? 0)) {
    case 'B':
      return { kind: 'begin', xid: data.readUInt32BE(17) }
    case 'C':
      return { kind: 'commit' }
    case 'O':
      return { kind: 'ignored' }
    case 'Y':
      return { kind: 'type' }
    case 'R':
      return { kind: 'relation', relation: data.readUInt32BE(1) }
    case 'T':
      return {
        kind: 'change',
        relations: Array.from({ length: data.readUInt32BE(1) }, (_, index) => data.readUInt32BE(6 + 4 * index)),
      }
    case 'M': {
      const end = data.indexOf(0, 10)
      if (data.toString('latin1', 10, end) === hiddenMessagePrefix)
        return { kind: 'hidden message', content: data.subarray(end + 5) }
      return { kind: data[1] === 1 ? 'message' : 'ignored' }
    }
    default:
      return { kind: 'change', relations: [data.readUInt32BE(1)] }
  }
}

function pgoutput(options: CommandOptions): Dialect {
  if (options.get('origin')?.toLowerCase() === 'none') rejectOriginFilter('origin = none')
  const timeOf = (ms: number): Buffer => uint64(BigInt.asUintN(64, postgresTimestamp(ms)))
  return {
    options: withOptions(options, { messages: 'true', streaming: undefined, two_phase: undefined }),
    showsMessages: isOn(options, 'messages'),
    classify: classifyPgoutput,
    begin: ({ commit, xid, ms }) => Buffer.concat([Buffer.from('B'), uint64(commit), timeOf(ms), uint32(xid)]),
    commit: ({ commit, ms }) => Buffer.concat([Buffer.from('C\0'), uint64(commit), uint64(commit + 1n), timeOf(ms)]),
    moveMessage: (data, lsn) => Buffer.concat([data.subarray(0, 2), uint64(lsn), data.subarray(10)]),
    message: (prefix, content, lsn) =>
      Buffer.concat([Buffer.from('M\0'), uint64(lsn), prefix, Buffer.from('\0'), uint32(content.length), content]),
  }
}

const hiddenLine = new RegExp(`^message: transactional: . prefix: ${hiddenMessagePrefix}, sz: \\d+ content:`)

function classifyLine(data: Buffer): Output {
  const start = data.toString('latin1', 0, 96)
  if (start.startsWith('BEGIN')) return { kind: 'begin', xid: Number(start.slice('BEGIN'.length)) }
  if (start.startsWith('COMMIT')) return { kind: 'commit' }
  if (!start.startsWith('message:')) return { kind: 'change', relations: [] }
  const [hidden] = hiddenLine.exec(start) ?? []
  if (hidden !== undefined) return { kind: 'hidden message', content: data.subarray(hidden.length) }
  return { kind: start.startsWith('message: transactional: 1') ? 'message' : 'ignored' }
}

const timeText = (ms: number): string => new Date(ms).toISOString().replace('T', ' ').replace('Z', '+00')

function testDecoding(options: CommandOptions): Dialect {
  if (isOn(options, 'only-local')) rejectOriginFilter('only-local')
  const showsXids = isOn(options, 'include-xids', true)
  const showsTime = isOn(options, 'include-timestamp')
  const line = (word: string, xid: number, rest = ''): Buffer =>
    Buffer.from(`${word}${showsXids ? ` ${xid}` : ''}${rest}`)
  return {
    options: withOptions(options, { 'include-xids': '1', 'skip-empty-xacts': '0', 'stream-changes': undefined }),
    showsMessages: true,
    classify: classifyLine,
    begin: ({ xid }) => line('BEGIN', xid),
    commit: ({ xid, ms }) => line('COMMIT', xid, showsTime ? ` (at ${timeText(ms)})` : ''),
    moveMessage: (data) => data,
    message: (prefix, content) =>
      Buffer.concat([
        Buffer.from('message: transactional: 0 prefix: '),
        prefix,
        Buffer.from(`, sz: ${content.length} content:`),
        content,
      ]),
  }
}

const dialects = new Map([
  ['pgoutput', pgoutput],
  ['test_decoding', testDecoding],
])

/** @throws AllwriteError 0A000 for another plugin or an unsupported option */
export function dialectOf(plugin: string, options: CommandOptions): Dialect {
  const create = dialects.get(plugin)
  if (create !== undefined) return create(options)
  throw new AllwriteError('unsupported', `output plugin "${plugin}" is not supported for a cluster slot`, {
    hint: "Use pgoutput or test_decoding, or create the slot on a node's port.",
  })
}
