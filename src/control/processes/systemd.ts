/**
 * Readiness notification for systemd's `Type=notify`. Node cannot open a Unix datagram socket, so this runs `systemd-notify`; the unit
 * must have `NotifyAccess=all`.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { errorTextOf } from '../../postgres/index.ts'

const notifyMsMax = 10_000

/**
 * Removes NOTIFY_SOCKET from the environment, because a child that inherited it (etcd) would report the service as ready too early.
 * @returns a function that reports readiness; outside systemd it does nothing
 */
export function claimNotifySocket(onError: (text: string) => void): () => void {
  const env = { ...process.env }
  delete process.env['NOTIFY_SOCKET']
  return () => {
    if (!env['NOTIFY_SOCKET']) return
    execFile('systemd-notify', ['--ready'], { env, timeout: notifyMsMax }, (error) => {
      if (error) onError(`could not notify systemd: ${errorTextOf(error).trim()}`)
    })
  }
}
