/** Replicates transactional logical decoding messages, so that they reach the replication slots of every node (schema.sql). */
import { sqlFile, type Feature } from '../../feature-api.ts'

/** The content types of pg_logical_emit_message(), each with an expression for the bytes that PostgreSQL writes to the WAL. */
const overloads = [
  { type: 'bytea', bytes: 'message' },
  { type: 'text', bytes: 'convert_to(message, getdatabaseencoding())' },
]

export const logicalMessages: Feature = {
  builtinSql: [
    sqlFile('features/logical-messages/schema.sql'),
    ...overloads.map((overload) => sqlFile('features/logical-messages/emit.sql', overload)),
  ].join(''),
}
