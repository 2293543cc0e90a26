/**
 * Parses and evaluates a subset of the IAM policy language: `Effect`, `Action` and `Resource`, with the wildcards `*`
 * and `?`. Every other element is rejected, because ignoring a `Condition` would allow more than its author intended.
 * The module does no I/O.
 *
 * @module
 */
import { invalidMember, membersOf, textOf } from './json-shape.ts'

export interface PolicyStatement {
  readonly effect: 'Allow' | 'Deny'
  /** Patterns in lower case, because IAM compares actions without regard to case. */
  readonly actions: readonly string[]
  /** Case-sensitive patterns. */
  readonly resources: readonly string[]
}

export interface Policy {
  readonly statements: readonly PolicyStatement[]
}

/** The policy that allows nothing. */
export const emptyPolicy: Policy = { statements: [] }

/**
 * Validates a policy document that has already been parsed from JSON.
 * @param where the name of the document in error messages
 * @throws AllwriteError configuration, naming the invalid element
 */
export function parsePolicy(document: unknown, where = 'policy'): Policy {
  const statements = membersOf(document, where, ['Version', 'Id', 'Statement']).get('Statement')
  if (statements === undefined) throw invalidMember(where, 'must have the member "Statement"')
  return { statements: mapOneOrMany(statements, `${where}.Statement`, parseStatement) }
}

/** Returns true if a statement allows the action on the resource, and no statement denies it. */
export function isAllowed(policy: Policy, action: string, resource: string): boolean {
  const applicable = policy.statements.filter(
    ({ actions, resources }) =>
      actions.some((pattern) => matches(pattern, action.toLowerCase())) &&
      resources.some((pattern) => matches(pattern, resource)),
  )
  return applicable.length > 0 && applicable.every(({ effect }) => effect === 'Allow')
}

function parseStatement(value: unknown, where: string): PolicyStatement {
  const members = membersOf(value, where, ['Sid', 'Effect', 'Action', 'Resource'])
  const effect = members.get('Effect')
  if (effect !== 'Allow' && effect !== 'Deny') throw invalidMember(`${where}.Effect`, 'must be "Allow" or "Deny"')
  const patterns = (name: string, parse: (value: unknown, where: string) => string): string[] => {
    const found = mapOneOrMany(members.get(name) ?? [], `${where}.${name}`, parse)
    if (found.length === 0) throw invalidMember(where, `must have at least one "${name}"`)
    return found
  }
  return { effect, actions: patterns('Action', parseAction), resources: patterns('Resource', parseResource) }
}

// A pattern that can never match is rejected: in a Deny statement, it would silently deny nothing.

function parseAction(value: unknown, where: string): string {
  const action = textOf(value, where).toLowerCase()
  if (!/^(\*|[a-z0-9*?-]+:[a-z0-9*?]+)$/.test(action))
    throw invalidMember(where, 'must be "*" or have the form "service:Action"')
  return action
}

function parseResource(value: unknown, where: string): string {
  const resource = textOf(value, where)
  if (resource !== '*' && !resource.startsWith('arn:')) throw invalidMember(where, 'must be "*" or an ARN')
  if (resource.includes('${')) throw invalidMember(where, 'contains a policy variable, which is not supported')
  return resource
}

/** IAM accepts a single element wherever it accepts a list. */
const mapOneOrMany = <T>(value: unknown, where: string, parse: (value: unknown, where: string) => T): T[] =>
  Array.isArray(value) ? value.map((one, index) => parse(one, `${where}[${index}]`)) : [parse(value, where)]

/**
 * Matches a wildcard pattern in O(pattern × text) time. A regular expression could take much longer, and SQL users
 * choose the text.
 */
function matches(patternText: string, text: string): boolean {
  const [pattern, input] = [Array.from(patternText), Array.from(text)]
  let [patternAt, inputAt] = [0, 0]
  /** The most recent `*`, and the end of the input that it has consumed. */
  let [starAt, consumedTo] = [-1, 0]
  while (inputAt < input.length) {
    const symbol = pattern[patternAt]
    if (symbol === '*') [starAt, consumedTo] = [patternAt++, inputAt]
    else if (symbol === '?' || symbol === input[inputAt]) [patternAt, inputAt] = [patternAt + 1, inputAt + 1]
    else if (starAt >= 0) [patternAt, inputAt] = [starAt + 1, ++consumedTo]
    else return false
  }
  return pattern.slice(patternAt).every((symbol) => symbol === '*')
}
