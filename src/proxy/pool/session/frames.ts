/**
 * The types of a client's messages, and their roles in a request.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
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

/** Returns true for a message of COPY … FROM STDIN. */
export const isCopy = (type: number): boolean =>
  type === frontend.copyData || type === frontend.copyDone || type === frontend.copyFail

/** Returns true if no more messages of the same request follow this one. */
export const endsRequest = (type: number): boolean =>
  type === frontend.query || type === frontend.call || type === frontend.sync || isCopy(type)
