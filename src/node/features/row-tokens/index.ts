/** Values of xmin and ctid that are the same on all nodes (statement.ts). */
import { sqlFile } from '../../catalog/sql-file.ts'
import { losslessSetClauses } from '../../catalog/sql/value-settings.ts'
import type { Feature } from '../../feature.ts'
import { mayUseRowTokens, withRowTokens } from './statement.ts'

export const rowTokens: Feature = {
  sql: sqlFile('features/row-tokens/schema.sql', { setExact: losslessSetClauses }),
  statements: {
    mayRewrite: mayUseRowTokens,
    rewrite: (piece, _sql, catalogFacts) => withRowTokens(piece, catalogFacts),
  },
}
