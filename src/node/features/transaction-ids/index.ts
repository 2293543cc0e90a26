/** Cluster-wide transaction IDs and snapshots (schema.sql). */
import { sqlFile, type Feature } from '../../feature-api.ts'
import { mayCallCurrentSnapshot, withOneSnapshot } from './statement.ts'
import { createTransactionTerms, lowWaterMarkTable } from './terms.ts'

/**
 * The SQL condition for using the server's own IDs: on the agent's connections, and in sessions of applications that
 * store and compare IDs on a single node.
 */
const here = `(session_user OPERATOR(pg_catalog.=) 'allwrite' OR pg_catalog.current_setting('allwrite.transaction_ids', true) OPERATOR(pg_catalog.=) 'node')`

export const transactionIds: Feature = {
  builtinSql: sqlFile('features/transaction-ids/schema.sql', { here }),
  statements: {
    mayRewrite: mayCallCurrentSnapshot,
    rewrite: ({ type }, sql) =>
      mayCallCurrentSnapshot(sql) && /^(Select|Insert|Update|Delete)Stmt$/.test(type)
        ? withOneSnapshot(sql)
        : undefined,
  },
  async serve(host) {
    const leases = host.leases('transaction ids', lowWaterMarkTable)
    const terms = createTransactionTerms({
      ...leases,
      settled: host.conditionsSettled,
      isSecondary: () => host.nodeApi.isSecondary,
      hasFailed: host.hasFailed,
      createReservation: (pid) => host.nodeApi.createReservation(pid),
      now: host.now,
    })
    host.onClose(() => terms.close())
    await terms.begin()
    return { upcalls: () => [terms.enter()] }
  },
}
