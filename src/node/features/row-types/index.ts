/**
 * Keeps locks on row types from blocking the capture stream (ADR 2). schema.sql handles a transaction that writes
 * values of a type after locking it, and makes other writers wait for the lock.
 *
 * If values that were written before the lock have not been decoded yet, the walsender waits for the lock. Its holder
 * cannot commit without the walsender, and neither can any other transaction on the node. The holder is therefore
 * aborted with a serialization failure.
 *
 * @module
 */
import { sqlFile, type Capture, type CaptureWatch, type DatabaseHost, type Feature } from '../../feature-api.ts'

/** The interval between checks, in ms. Two of them are shorter than the silence that takes a node out of service. */
const checkEveryMs = 400

const abortBlockers = async ({ query, submissions }: DatabaseHost): Promise<void> => {
  for (const { pid, name } of await query('SELECT pid::text, name FROM allwrite.row_type_blockers()')) {
    const conflict = { table: name ?? '', key: undefined, winner: undefined, position: undefined }
    await submissions()?.abort(Number(pid), { ...conflict, reason: 'brute_force' })
  }
}

/** Queries the server only if the stream has not answered the previous check's ping. */
const watchCapture = (host: DatabaseHost, capture: Capture): CaptureWatch => {
  let silent = false
  let checking = false
  const check = async (): Promise<void> => {
    if (!silent) {
      silent = true
      // The node reports a lost capture connection elsewhere.
      silent = await capture.ping().then(
        () => false,
        () => false,
      )
    } else if (!checking) {
      checking = true
      await abortBlockers(host).finally(() => (checking = false))
    }
  }
  const timer = setInterval(() => {
    check().catch((error: unknown) => host.log.info({ err: error }, 'could not check for locks on row types'))
  }, checkEveryMs)
  return { grown: () => undefined, close: () => clearInterval(timer) }
}

export const rowTypes: Feature = {
  sql: sqlFile('features/row-types/schema.sql'),
  open: (host) => ({ watchCapture: (capture) => watchCapture(host, capture) }),
}
