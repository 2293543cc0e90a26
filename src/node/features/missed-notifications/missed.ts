/**
 * Reads the notifications between two marks from the journal, as a listener of all channels has received them (ADR 119).
 *
 * @module
 */
import { windowDefault } from '../../../core/certifier.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { position, type Position } from '../../../core/ids.ts'
import { markChannel, positionBefore } from '../../../core/notification-marks.ts'
import { readCommittedChanges, type HistoryReader } from '../../feature-api.ts'

export type Notification = readonly [channel: string, payload: string]

/** The limit for the channels and payloads between two marks. */
const bytesMax = 64 * 1024 * 1024
/** Further back, a node no longer knows which records were aborted. */
const entriesMax = 2 * windowDefault

const unavailable = (why: string): AllwriteError =>
  new AllwriteError('unavailable', `could not read the missed notifications: ${why}`)

const ignore = (): void => undefined
/** A payload may begin with a byte order mark. */
const decoder = new TextDecoder('utf-8', { ignoreBOM: true })

/**
 * @param applied returns this node's position, which includes the last mark
 * @throws AllwriteError unavailable, and the journal's errors
 */
export async function readNotifications(
  reader: HistoryReader,
  applied: () => Position,
  first: string,
  last: string,
): Promise<Notification[]> {
  const oldest = (): number => applied() - entriesMax
  const found: Notification[] = []
  const marks = new Map<string, Position>()
  let bytes = 0
  /** PostgreSQL sends equal notifications of one transaction once. */
  let sent = { at: 0, texts: new Set<string>() }
  await readCommittedChanges(reader, position(Math.max(positionBefore(first) ?? 0, oldest())), applied(), {
    wantsRecord: ({ notifies }) => notifies === true && !marks.has(last),
    wants: () => false,
    wantsOwn: ({ name }) => name === 'notification',
    truncate: ignore,
    statement: ignore,
    change({ position: at }, _, change) {
      if (change.kind !== 'insert') return
      const [channel = '', payload = ''] = change.new.map((value) => decoder.decode(value ?? undefined))
      if (channel === markChannel && !marks.has(payload)) marks.set(payload, at)
      if (channel === markChannel || !marks.has(first) || marks.has(last)) return
      if (sent.at !== at) sent = { at, texts: new Set() }
      const text = `${channel}\0${payload}`
      if (sent.texts.has(text)) return
      sent.texts.add(text)
      found.push([channel, payload])
      bytes += Buffer.byteLength(text)
      if (bytes > bytesMax) throw unavailable('there are too many')
    },
  })
  const [from = -Infinity, to = -Infinity] = [marks.get(first), marks.get(last)]
  if (from <= oldest() || to < from) throw unavailable('the listener is too far behind')
  return found
}
