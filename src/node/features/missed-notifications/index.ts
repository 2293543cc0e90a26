/** Gives a pool the notifications that a listener has missed while it changed its node (missed.ts). */
import { AllwriteError } from '../../../core/errors.ts'
import type { DatabaseId } from '../../../core/ids.ts'
import { markChannel } from '../../../core/notification-marks.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import { moveBuiltinSql, sqlFile, type Feature } from '../../feature-api.ts'
import { readNotifications } from './missed.ts'

/** The first word of a backend's request, and the type of the local peer request as which it arrives (features/activity). */
const request = 'missed-notifications'

interface BackendRequest {
  readonly databaseOid: string
  readonly role: string
  readonly words: readonly string[]
}

export const missedNotifications: Feature = {
  builtinSql:
    moveBuiltinSql('pg_listening_channels', '') +
    sqlFile('features/missed-notifications/schema.sql', { markChannel, request }),
  start({ peers, journal, order, closing }) {
    const databases = new Map<number, DatabaseId>()
    peers.handle(request, async (body) => {
      const { databaseOid, role, words } = body as BackendRequest
      const [database, [first = '', last = '']] = [databases.get(Number(databaseOid)), words]
      if (role !== proxyRole || database === undefined)
        throw new AllwriteError('configuration', 'only a proxy can read earlier notifications')
      return readNotifications({ journal, order, database, signal: closing }, () => order.applied, first, last)
    })
    return {
      serve({ oid, database, onClose }) {
        databases.set(oid, database)
        onClose(() => databases.delete(oid))
        return {}
      },
    }
  },
}
