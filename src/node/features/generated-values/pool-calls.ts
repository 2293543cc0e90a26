/**
 * Rewrites the pool's calls, whose last argument is a list of SQL strings in hexadecimal.
 *
 * @module
 */
import { isUtf8 } from 'node:buffer'
import { quoteLiteral } from '../../../core/quote.ts'
import { asciiJson, type CatalogFacts } from '../../feature-api.ts'
import { tablesWithDefaults } from './clock.ts'
import { describeInsert } from './insert.ts'

const callPrefix = 'SELECT * FROM allwrite.'
const guardPrefix = `${callPrefix}guard_clock(`
const poolCall = /^(SELECT \* FROM allwrite\.(?:insert_columns\(\d+, |guard_clock\())'([\da-f ]*)'\)$/

export const mayBePoolCall = (sql: string): boolean => sql.startsWith(callPrefix)

export const isGuardCall = (sql: string): boolean => sql.startsWith(guardPrefix)

/** Returns the call with a description in place of the SQL, or undefined for any other statement. JSON's null proves nothing. */
export function withSqlDescribed(call: string, facts: CatalogFacts): string | undefined {
  const [, head, list] = poolCall.exec(call) ?? []
  if (head === undefined || list === undefined) return undefined
  const strings = list.split(' ').map((hex) => Buffer.from(hex, 'hex'))
  const describe = (texts: readonly string[]): unknown =>
    isGuardCall(call) ? tablesWithDefaults(texts, facts) : describeInsert(texts.join(';'), facts)
  const description = strings.every(isUtf8) ? describe(strings.map(String)) : undefined
  return `${head}${quoteLiteral(asciiJson(description ?? null))})`
}
