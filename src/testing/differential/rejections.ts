/**
 * The only errors that the cluster may report where the plain server need not. The plain server then fails the same
 * request, so that both keep the same data.
 *
 * @module
 */
import type { Outcome } from './sessions.ts'

interface Rejection {
  readonly code: string
  readonly message: RegExp
  readonly reason: string
}

const rejections: readonly Rejection[] = [
  {
    code: '22P02',
    message: /type integer: "n\/a"/,
    reason:
      'As on one server, CREATE INDEX evaluates a deleted row if any session of the origin node can still see it.',
  },
]

/** Returns the reason why the cluster may report this outcome, or undefined if it must equal the plain server's. */
export const rejectionReason = ({ code, message }: Outcome): string | undefined =>
  rejections.find((one) => one.code === code && one.message.test(message))?.reason
