/**
 * The Allwrite settings that a client may set, and their valid values. PostgreSQL stores them like any setting with a
 * dot in its name.
 *
 * @module
 */
import { parseRouting, routingName, routingValues } from '../../../core/routing.ts'

/** See session/transaction/consistency.ts. */
export const consistencyName = 'allwrite.consistency'

const values: ReadonlyMap<string, readonly string[]> = new Map<string, readonly string[]>([
  [consistencyName, ['session', 'cluster', 'eventual']],
  [routingName, routingValues],
  // features/advisory-locks/schema.sql
  ['allwrite.advisory_locks', ['cluster', 'node']],
  // features/aws/request.sql
  ['allwrite.repeat_calls', ['on', 'off', 'true', 'false']],
  // features/pid-registry/schema.sql
  ['allwrite.process_ids', ['cluster', 'node']],
  // features/transaction-ids/schema.sql
  ['allwrite.transaction_ids', ['cluster', 'node']],
])

/** Returns false for the settings in which Allwrite's functions keep their own state. */
export const isClientSetting = (name: string): boolean => values.has(name)

/** Returns PostgreSQL's error text for an invalid value. Returns undefined for a valid value and for other settings. */
export const invalidValue = (
  name: string,
  value: string,
): { readonly message: string; readonly hint: string } | undefined => {
  const known = values.get(name)
  // After RESET, a custom setting is empty, and the pool restores that value on other connections.
  if (known === undefined || value === '' || (name === routingName ? parseRouting(value) : known.includes(value)))
    return undefined
  return {
    message: `invalid value for parameter "${name}": "${value}"`,
    hint: `Available values: ${known.join(', ')}.`,
  }
}
