/**
 * The types of a client's messages, and their roles in a request.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { describesPortal } from '../../../wire/pgwire/calls.ts'
import type { MessageKind } from '../../../wire/pgwire/protocol-state.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'

export const frontend = {
  bind: typeByte('B'),
  close: typeByte('C'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  describe: typeByte('D'),
  execute: typeByte('E'),
  call: typeByte('F'),
  flush: typeByte('H'),
  parse: typeByte('P'),
  query: typeByte('Q'),
  sync: typeByte('S'),
  terminate: typeByte('X'),
} as const

/** Returns the type of an item's last message. */
export const lastTypeOf = ({ type, isCall }: ClientFrame): number => (isCall ? frontend.sync : type)

/** Returns true for a Query, and for a Parse of the unnamed statement. Both destroy that statement, even if they fail. */
export const replacesUnnamed = ({ type, bytes }: ClientFrame): boolean =>
  type === frontend.query || (type === frontend.parse && bytes[5] === 0)

/** Returns true for a message of COPY … FROM STDIN. */
export const isCopy = (type: number): boolean =>
  type === frontend.copyData || type === frontend.copyDone || type === frontend.copyFail

const kinds = new Map<number, readonly MessageKind[]>([
  ...(['bind', 'close', 'describe', 'execute', 'call', 'flush', 'parse', 'query', 'sync', 'copyData'] as const).map(
    (kind) => [frontend[kind], [kind]] as const,
  ),
  [frontend.copyDone, ['copyEnd']],
  [frontend.copyFail, ['copyEnd']],
])

const plainCall = ['bind', 'execute', 'sync'] as const
const describedCall = ['bind', 'describe', 'execute', 'sync'] as const

/** Returns the kinds of an item's messages. */
export function kindsOf({ type, bytes, isCall }: ClientFrame): readonly MessageKind[] {
  if (isCall) return describesPortal(bytes, 0) ? describedCall : plainCall
  return kinds.get(type) ?? []
}

export const mayReadData = (type: number): boolean => !isCopy(type) && type !== frontend.sync && type !== frontend.flush
