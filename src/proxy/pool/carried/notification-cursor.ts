/**
 * Tracks which notifications a client has received (ADR 119). All nodes deliver them in the journal's order, so the last mark and a count
 * for each channel identify the place. Pure.
 *
 * @module
 */
import { crc32 } from 'node:zlib'
import { markChannel, positionBefore } from '../../../core/notification-marks.ts'
import { frame as frameOf } from '../../../wire/pgwire/messages.ts'
import type { Notification } from '../messages/notifications.ts'

interface Received {
  readonly count: number
  /** A notification from C code or dynamic SQL is not in the journal, so the count alone could mislead. */
  readonly checksum: number
}

/** The offset of the channel in a NotificationResponse. */
const channelStart = 9

export function readNotification(frame: Buffer): Notification {
  const [channel = '', payload = ''] = frame.toString('latin1', channelStart).split('\0')
  return { channel, payload }
}

export const isMark = ({ channel, payload }: Notification): boolean =>
  channel === markChannel && positionBefore(payload) !== undefined

/** The journal does not have the sender's process ID. */
const messageOf = ({ channel, payload }: Notification): Buffer =>
  frameOf('A', Buffer.concat([Buffer.alloc(4), Buffer.from(`${channel}\0${payload}\0`, 'latin1')]))

function count(tally: Map<string, Received>, { channel, payload }: Notification): void {
  const { count: before, checksum } = tally.get(channel) ?? { count: 0, checksum: 0 }
  tally.set(channel, { count: before + 1, checksum: crc32(`${payload}\0`, checksum) })
}

export class NotificationCursor {
  /** Undefined until a mark has followed the session's last LISTEN. */
  mark: string | undefined
  /** The `performance.now()` time at which a mark last arrived or was requested. */
  markedAt = 0
  /** Called for the next mark. */
  onMark: (() => void) | undefined
  /** What the client has received since the mark, by channel. */
  readonly #received = new Map<string, Received>()

  /** True if the client has received nothing since a mark. The journal then certainly has all that it lacks. */
  get isAtMark(): boolean {
    return this.mark !== undefined && this.#received.size === 0
  }

  /** Returns false if the client must not get the notification. */
  record(notification: Notification): boolean {
    if (notification.channel !== markChannel) {
      if (this.mark !== undefined) count(this.#received, notification)
      return true
    }
    if (!isMark(notification)) return false
    this.restart(notification.payload)
    this.onMark?.()
    return false
  }

  restart(mark?: string): void {
    this.mark = mark
    this.markedAt = performance.now()
    this.#received.clear()
  }

  unlisten(channel: string): void {
    this.#received.delete(channel)
  }

  /**
   * Returns the messages that the client lacks, or undefined if it has received something that is not among them.
   * @param all the notifications of all channels since the mark
   */
  missed(all: readonly Notification[], channels: ReadonlySet<string>): Buffer[] | undefined {
    const skipped = new Map<string, Received>()
    const missed: Buffer[] = []
    for (const one of all.filter(({ channel }) => channels.has(channel))) {
      if ((skipped.get(one.channel)?.count ?? 0) < (this.#received.get(one.channel)?.count ?? 0)) count(skipped, one)
      else missed.push(messageOf(one))
    }
    const isSkipped = ([channel, received]: [string, Received]): boolean =>
      skipped.get(channel)?.count === received.count && skipped.get(channel)?.checksum === received.checksum
    return this.#received.entries().every(isSkipped) ? missed : undefined
  }
}
