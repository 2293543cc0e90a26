/**
 * Checks the shape of parsed JSON from aws.json and from policies. Errors name the member that is wrong, and never
 * quote a value, which could be a secret.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'

/** Creates the error for an invalid member. @param where the member's path, such as `policy.Statement[0]` */
export const invalidMember = (where: string, problem: string, hint?: string): AllwriteError =>
  new AllwriteError('configuration', `${where} ${problem}`, { hint })

/**
 * Returns the members of a JSON object.
 * @param known the allowed member names. If it is omitted, every name is allowed.
 * @throws AllwriteError configuration
 */
export function membersOf(value: unknown, where: string, known?: readonly string[]): ReadonlyMap<string, unknown> {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    throw invalidMember(where, 'must be a JSON object')
  const members = new Map<string, unknown>(Object.entries(value))
  for (const name of members.keys())
    if (known?.includes(name) === false)
      throw invalidMember(where, `has the unsupported member "${name}"`, `Supported members: ${known.join(', ')}.`)
  return members
}

/** @throws AllwriteError configuration unless `value` is a non-empty string */
export function textOf(value: unknown, where: string): string {
  if (typeof value !== 'string' || value === '') throw invalidMember(where, 'must be a non-empty string')
  return value
}
