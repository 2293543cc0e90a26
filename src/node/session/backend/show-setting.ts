/**
 * Reads a setting of the client's backend with SHOW.
 *
 * @module
 */
import { backendType } from '../../../wire/pgwire/frames.ts'
import type { TextEncoding } from '../../../wire/pgwire/messages.ts'
import { encodeAgentStatement } from './agent-statements.ts'
import { hiddenRoundTrip, type RoundTripOptions, type RoundTripResult } from './channel.ts'

/** The bytes of a DataRow before its first value: the type, the length, the column count and the value's length. */
const headerBytes = 11

interface Session {
  readonly encoding: TextEncoding
  readonly names: { readonly unnamedLive: boolean }
  exchange(bytes: Buffer, options: RoundTripOptions): Promise<RoundTripResult>
}

export async function showSetting(session: Session, name: string): Promise<RoundTripResult> {
  const parts: Buffer[] = []
  const answer = await session.exchange(encodeAgentStatement(`SHOW ${name}`, session.names.unnamedLive), {
    ...hiddenRoundTrip,
    sink(type, buffer, start, end) {
      if (type === backendType.row) parts.push(Buffer.from(buffer.subarray(start, end)))
    },
  })
  return { ...answer, value: Buffer.concat(parts).toString(session.encoding, headerBytes) }
}
