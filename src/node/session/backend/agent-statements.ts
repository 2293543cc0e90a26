/**
 * Encodes the agent's own statements for the client's backend. They are sent as a Query if that is safe. A Query would
 * destroy the client's unnamed prepared statement, which survives transactions, so otherwise they use the extended
 * protocol with a reserved name.
 *
 * The named statement is parsed every time, because DEALLOCATE ALL may have removed it. It is closed before execution,
 * because the portal keeps the plan. The portal is named too, so that the client's unnamed portal is neither destroyed
 * nor created. Both are also closed first: a failed portal still exists in the failed transaction, and a cancel during
 * the Bind leaves the statement behind.
 *
 * @module
 */
import { bindPlain, close, execute, parse, query, sync, type TextEncoding } from '../../../wire/pgwire/messages.ts'

const name = '_allwrite'

interface Forms {
  readonly query: Buffer
  readonly extended: Buffer
}

/**
 * Returns the extended-protocol messages that run `sql`, without a Sync. Each has one completion message as its
 * response, if the statement returns no rows.
 */
export const agentStatementMessages = (sql: string, encoding?: TextEncoding): Buffer[] => [
  close('P', name),
  close('S', name),
  parse(name, sql, undefined, encoding),
  bindPlain(name, name),
  close('S', name),
  execute(name),
  close('P', name),
]

const forms = (sql: string): Forms => ({
  query: query(sql),
  extended: Buffer.concat([...agentStatementMessages(sql), sync]),
})

const common = new Map<string, Forms>(
  [
    'BEGIN READ WRITE',
    'BEGIN READ ONLY',
    'COMMIT',
    'COMMIT AND CHAIN',
    'ROLLBACK',
    'SET CONSTRAINTS ALL IMMEDIATE',
    'SET LOCAL default_transaction_read_only = off',
  ].map((sql) => [sql, forms(sql)]),
)

/**
 * Returns the messages that run `sql`. @param keepUnnamed true if the client may still use its unnamed prepared
 * statement
 */
export function encodeAgentStatement(sql: string, keepUnnamed: boolean): Buffer {
  const known = common.get(sql) ?? forms(sql)
  return keepUnnamed ? known.extended : known.query
}

/**
 * The SQL that is prepared in place of a client's COMMIT, which only the agent may run. If code that the agent has not
 * classified executes the prepared statement, it fails instead of committing without the node. Like COMMIT, it can be
 * parsed and bound in a failed transaction.
 */
export const commitPlaceholder = 'ROLLBACK TO SAVEPOINT "allwrite: a prepared COMMIT cannot be executed this way"'

/** A statement that fails the open transaction, by naming a savepoint that does not exist. */
export const failingStatement = 'ROLLBACK TO SAVEPOINT "allwrite: this transaction is rolled back"'
