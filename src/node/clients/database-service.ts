/**
 * Serves one database to one session thread, from the thread's first session in it. The services outlive the database
 * until the last of those sessions has ended.
 *
 * @module
 */
import type { Link } from '../../threads/link.ts'
import type { EnteredDatabase } from '../database/databases.ts'
import type { Tree } from '../parser/tree.ts'
import type { SchemaCache } from '../schema/schema-cache.ts'
import { featureServiceName, type CatalogSummary, type DatabaseControl, type DatabaseService } from './protocol.ts'

export interface ServedDatabase {
  readonly id: number
  /** Keeps the services available until the returned function is called. */
  retain(): () => void
}

const summaryOf = ({ facts, hasDeferrable, foldsContext }: SchemaCache): CatalogSummary => {
  const { hasCodedTypes, hasUserOperators, hasUserCasts } = facts
  return { hasCodedTypes, hasUserOperators, hasUserCasts, hasDeferrable, foldsContext }
}

const serviceOf = ({ database, sessions }: EnteredDatabase): DatabaseService => {
  const { schema } = database
  const { nodeApi } = sessions
  return {
    memory: () => database.numbers.memory,
    catalog: () => summaryOf(schema),
    lookUp: (lookup, names) => (schema.facts[lookup] as (...args: typeof names) => boolean)(...names),
    effectsOf(query) {
      try {
        return schema.facts.effectsOf?.(JSON.parse(query) as Tree)
      } catch (error) {
        // A stack overflow on a deeply nested tree proves nothing.
        if (error instanceof RangeError) return undefined
        throw error
      }
    },
    functionOid: sessions.functions,
    query: sessions.query,
    controlQuery: database.query,
    catalogQuery: schema.queryOnce,
    issueNonces: (count) => Array.from({ length: count }, () => nodeApi.captureNonce()),
    watchNonce: (nonce) => nodeApi.captureNonce(nonce),
    discardNonce: (nonce) => nodeApi.discardNonce(nonce),
    countRetry: () => nodeApi.countRetry(),
    countAbort: (conflict) => nodeApi.countAbort(conflict),
    areProceduresCurrent: (seen) => sessions.procedures.areCurrent(seen),
    renewCopy: (copy) => sessions.procedures.renewCopy(copy),
  }
}

/** The thread must serve the DatabaseControl before it handles another message. */
export const serveDatabase = (link: Link, id: number, entered: EnteredDatabase): ServedDatabase => {
  const { schema } = entered.database
  const { hooks, closed } = entered.sessions
  const control = link.remote<DatabaseControl>(id)
  const stops = [
    link.serve(id, serviceOf(entered)),
    ...hooks.flatMap(({ service }) =>
      service ? link.serve(featureServiceName(id, service.name), service.methods) : [],
    ),
  ]
  let users = 1
  const release = (): void => {
    users -= 1
    if (users === 0) for (const stop of stops) stop()
  }
  const stopWatching = schema.watch(() => control.call('catalogChanged', summaryOf(schema)))
  closed.addEventListener('abort', () => {
    stopWatching()
    void control.call('close').then(release)
  })
  return {
    id,
    retain() {
      users += 1
      return release
    },
  }
}
