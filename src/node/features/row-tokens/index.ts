/** Values of xmin and ctid that are the same on all nodes (statement.ts). */
import { losslessSetClauses, sqlFile, type Feature } from '../../feature-api.ts'
import { mayUseRowTokens, withRowTokens } from './statement.ts'

export const rowTokens: Feature = {
  sql: sqlFile('features/row-tokens/schema.sql', { setExact: losslessSetClauses }),
  statements: {
    mayRewrite: mayUseRowTokens,
    rewrite: (piece, _sql, catalogFacts) => withRowTokens(piece, catalogFacts),
  },
}
