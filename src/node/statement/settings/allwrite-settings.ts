/**
 * The Allwrite settings that a client may set, and their valid values. PostgreSQL stores them like any setting with a
 * dot in its name.
 *
 * @module
 */
import { parseRouting, readsName, readsValues, routingName, routingValues } from '../../../core/routing.ts'

/** See session/transaction/consistency.ts. */
export const consistencyName = 'allwrite.consistency'

const values: ReadonlyMap<string, readonly string[]> = new Map<string, readonly string[]>([
  [consistencyName, ['session', 'cluster', 'eventual']],
  [routingName, routingValues],
  [readsName, readsValues],
  // features/advisory-locks/schema.sql
  ['allwrite.advisory_locks', ['cluster', 'node']],
  // features/aws/request.sql
  ['allwrite.repeat_calls', ['on', 'off', 'true', 'false']],
  // features/bulk-loads/schema.sql
  ['allwrite.large_loads', ['on', 'off']],
  // features/ctid-marks/schema.sql
  ['allwrite.ctid_marks', ['on', 'off']],
  // features/pid-registry/schema.sql
  ['allwrite.process_ids', ['cluster', 'node']],
  // features/transaction-ids/schema.sql
  ['allwrite.transaction_ids', ['cluster', 'node']],
])

/** Aurora's settings and defaults (features/aws/lambda.sql). */
export const lambdaTimeoutDefaults = {
  'aws_lambda.connect_timeout_ms': '1000',
  'aws_lambda.request_timeout_ms': '3000',
}

/** The longest run time of a Lambda function. */
const timeoutMsMax = 900_000

/** Parses a number of milliseconds, or a number with a unit. Returns NaN for any other text. */
export function parseTimeoutMs(value: string): number {
  const [, digits, unit] = /^(\d+) *(ms|s|min)?$/.exec(value.trim().toLowerCase()) ?? []
  return Number(digits) * (unit === 'min' ? 60_000 : unit === 's' ? 1_000 : 1)
}

/** Describes the valid values of a setting if the given value is not one of them. */
function hintIfInvalid(name: string, value: string): string | undefined {
  if (Object.hasOwn(lambdaTimeoutDefaults, name)) {
    const ms = parseTimeoutMs(value)
    if (ms >= 1 && ms <= timeoutMsMax) return undefined
    return `Specify 1 to ${timeoutMsMax} milliseconds. Valid units are "ms", "s" and "min".`
  }
  const known = values.get(name)
  if (known === undefined || (name === routingName ? parseRouting(value) : known.includes(value))) return undefined
  return `Available values: ${known.join(', ')}.`
}

/** Returns false for the settings in which Allwrite's functions keep their own state. */
export const isClientSetting = (name: string): boolean => values.has(name)

/** Returns PostgreSQL's error text for an invalid value. Returns undefined for a valid value and for other settings. */
export const invalidValue = (
  name: string,
  value: string,
): { readonly message: string; readonly hint: string } | undefined => {
  // After RESET, a custom setting is empty, and the pool restores that value on other connections.
  const hint = value === '' ? undefined : hintIfInvalid(name, value)
  return hint === undefined ? undefined : { message: `invalid value for parameter "${name}": "${value}"`, hint }
}
