/**
 * The codec for advisory messages (`note` entries), which a feature uses to communicate between nodes through the
 * journal. Certification never depends on them.
 *
 * @module
 */
import type { AdvisoryEntry } from '../../core/writeset.ts'

/** A message without its `database` field, as the agent's per-database components use it. */
export type WithoutDatabase<Message> = Message extends unknown ? Omit<Message, 'database'> : never

/**
 * Returns the codec for one feature's messages.
 * @param feature the feature's name; messages of other features decode to undefined
 */
export const createAdvisoryCodec = <Message>(feature: string) => ({
  encode: (message: Message): Uint8Array => Buffer.from(JSON.stringify({ [feature]: message })),
  /** Returns undefined for an unreadable message, because an advisory message must never stop the agent. */
  decode: ({ bytes }: AdvisoryEntry): Message | undefined => {
    try {
      return (JSON.parse(Buffer.from(bytes).toString()) as Readonly<Record<string, Message>>)[feature]
    } catch {
      return undefined
    }
  },
})
