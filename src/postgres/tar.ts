/**
 * A streaming reader for the tar archives that PostgreSQL's BASE_BACKUP sends. They have ustar headers
 * (src/port/tar.c), 512-byte blocks, sizes in octal (base 256 from 8 GB on), and two zero blocks at the end.
 *
 * Contract
 * 1. Parts are returned in order: a header, and then the file's bytes as views into the input chunks. Together they
 *    have exactly the size in the header.
 * 2. The reader buffers at most one incomplete header, so memory use does not grow with the archive.
 * 3. Names are relative paths inside the archive's root. Anything else (absolute names, "..", devices, names too long
 *    for ustar) is rejected, so no sender can cause a write outside the target directory.
 *
 * Failures: AllwriteError `protocol`, naming the member. The reader must not be used afterwards.
 *
 * @module
 */
import { AllwriteError, assert } from '../core/errors.ts'

export interface TarHeader {
  readonly kind: 'file' | 'folder' | 'link'
  /** A relative path with forward slashes and no trailing slash. It is empty for the archive's root directory. */
  readonly name: string
  /** The size of a file, or 0 for other kinds. */
  readonly bytes: number
  /** The target of a symbolic link. */
  readonly target: string
}

export type TarPart =
  | { readonly kind: 'header'; readonly header: TarHeader }
  | { readonly kind: 'bytes'; readonly bytes: Buffer }

export interface TarReader {
  /** Returns the parts in the next chunk. The caller must consume all of them before the next call. */
  push(chunk: Buffer): Iterable<TarPart>
  /** True once the two final zero blocks have been read, which means that the archive is complete. */
  readonly ended: boolean
}

const blockBytes = 512

/** Offsets and lengths of the header's fields (POSIX.1-1988, "ustar Interchange Format"). */
const field = {
  name: [0, 100],
  size: [124, 12],
  checksum: [148, 8],
  link: [157, 100],
  magic: [257, 5],
  prefix: [345, 155],
} as const
const typeOffset = 156

const kinds: Readonly<Record<string, TarHeader['kind']>> = { '0': 'file', '\0': 'file', '2': 'link', '5': 'folder' }

const refused = (message: string, detail?: string): AllwriteError =>
  new AllwriteError('protocol', `tar archive: ${message}`, { detail })

export const createTarReader = (): TarReader => {
  let head = Buffer.alloc(0)
  /** The remaining bytes of the current file. `padding` counts the zeros that fill its last block. */
  let missing = 0
  let padding = 0
  let zeroBlocks = 0

  const begin = (block: Buffer): TarHeader | undefined => {
    if (block.every((byte) => byte === 0)) {
      zeroBlocks += 1
      return undefined
    }
    if (zeroBlocks > 0) throw refused('unexpected data after the end marker')
    const header = parseHeader(block)
    missing = header.bytes
    padding = (blockBytes - (header.bytes % blockBytes)) % blockBytes
    return header
  }

  function* push(chunk: Buffer): Generator<TarPart> {
    let at = 0
    while (at < chunk.length) {
      if (missing > 0) {
        const end = Math.min(chunk.length, at + missing)
        missing -= end - at
        yield { kind: 'bytes', bytes: chunk.subarray(at, end) }
        at = end
      } else if (padding > 0) {
        const skipped = Math.min(chunk.length - at, padding)
        padding -= skipped
        at += skipped
      } else {
        const end = Math.min(chunk.length, at + blockBytes - head.length)
        head = Buffer.concat([head, chunk.subarray(at, end)])
        at = end
        if (head.length < blockBytes) return
        const header = begin(head)
        head = Buffer.alloc(0)
        if (header !== undefined) yield { kind: 'header', header }
      }
    }
  }

  return {
    push,
    get ended() {
      return zeroBlocks >= 2
    },
  }
}

const parseHeader = (block: Buffer): TarHeader => {
  assert(block.length === blockBytes, 'a header is one block')
  if (textOf(block, field.magic) !== 'ustar') throw refused('a header is not ustar')
  if (sumOf(block) !== octalOf(block, field.checksum)) throw refused('a header has a wrong checksum')
  const prefix = textOf(block, field.prefix)
  const name = cleanName(prefix === '' ? textOf(block, field.name) : `${prefix}/${textOf(block, field.name)}`)
  const type = String.fromCharCode(block[typeOffset] ?? 0)
  const kind = kinds[type]
  if (kind === undefined)
    throw refused(`"${name}" is of type "${type}"`, 'Only files, directories and symbolic links are supported.')
  return { kind, name, bytes: kind === 'file' ? sizeOf(block, name) : 0, target: textOf(block, field.link) }
}

/** @throws AllwriteError protocol if the name points outside the archive's root */
const cleanName = (raw: string): string => {
  if (raw === '' || raw.startsWith('/') || raw.split('/').includes('..'))
    throw refused(`the name "${raw}" is not allowed`)
  return raw
    .split('/')
    .filter((part) => part !== '' && part !== '.')
    .join('/')
}

const textOf = (block: Buffer, [offset, length]: readonly [number, number]): string => {
  const bytes = block.subarray(offset, offset + length)
  const end = bytes.indexOf(0)
  return bytes.toString('utf8', 0, end === -1 ? length : end)
}

const octalOf = (block: Buffer, place: readonly [number, number]): number => {
  const text = textOf(block, place).trim()
  return /^[0-7]+$/.test(text) ? Number.parseInt(text, 8) : -1
}

/** Reads the size. It is octal, or base 256 if the top bit of the first byte is set, as for files of 8 GB or more. */
const sizeOf = (block: Buffer, name: string): number => {
  const [offset, length] = field.size
  const isBinary = ((block[offset] ?? 0) & 0x80) !== 0
  const size = isBinary
    ? Number(BigInt(`0x${block.toString('hex', offset, offset + length)}`) & ((1n << 95n) - 1n))
    : octalOf(block, field.size)
  if (!Number.isSafeInteger(size) || size < 0) throw refused(`"${name}" has an invalid size`)
  return size
}

/** Returns the sum of the header's bytes, counting the checksum field as spaces. */
const sumOf = (block: Buffer): number => {
  const [offset, length] = field.checksum
  let sum = 32 * length
  for (let i = 0; i < blockBytes; i++) if (i < offset || i >= offset + length) sum += block[i] ?? 0
  return sum
}
