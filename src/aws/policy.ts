/**
 * Parses and evaluates a subset of the IAM policy language: `Effect`, `Action` and `Resource`, with the wildcards `*`
 * and `?`. Every other element is rejected, because ignoring a `Condition` would allow more than its author intended.
 * The module does no I/O.
 *
 * @module
 */
import * as v from 'valibot'
import { closedObject, parseAs, text } from '../core/json-schema.ts'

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

/** IAM accepts a single element wherever it accepts a list. */
const oneOrMany = <Item>(item: v.GenericSchema<unknown, Item>) =>
  v.lazy((value): v.GenericSchema<unknown, Item[]> =>
    Array.isArray(value)
      ? v.array(item)
      : v.pipe(
          item,
          v.transform((one) => [one]),
        ),
  )

/** A pattern that can never match is rejected: in a Deny statement, it would silently deny nothing. */
const patterns = (pattern: v.GenericSchema<unknown, string>) =>
  v.pipe(oneOrMany(pattern), v.nonEmpty('must not be empty'))

const actionSchema = v.pipe(
  text,
  v.toLowerCase(),
  v.regex(/^(\*|[a-z0-9*?-]+:[a-z0-9*?]+)$/, 'must be "*" or have the form "service:Action"'),
)

const resourceSchema = v.pipe(
  text,
  v.regex(/^(\*$|arn:)/, 'must be "*" or an ARN'),
  v.excludes('${', 'contains a policy variable, which is not supported'),
)

const ignored = v.optional(v.unknown())

const statementSchema = v.pipe(
  closedObject({
    Sid: ignored,
    Effect: v.picklist(['Allow', 'Deny'], 'must be "Allow" or "Deny"'),
    Action: patterns(actionSchema),
    Resource: patterns(resourceSchema),
  }),
  v.transform(({ Effect, Action, Resource }): PolicyStatement => ({
    effect: Effect,
    actions: Action,
    resources: Resource,
  })),
)

export const policySchema = v.pipe(
  closedObject({ Version: ignored, Id: ignored, Statement: oneOrMany(statementSchema) }),
  v.transform(({ Statement }): Policy => ({ statements: Statement })),
)

/**
 * Validates a policy document that has already been parsed from JSON.
 * @throws AllwriteError configuration, naming the invalid element
 */
export const parsePolicy = (document: unknown): Policy => parseAs(policySchema, document, 'invalid policy')

/**
 * Makes a statement apply in all partitions, such as `aws-us-gov` and `aws-cn`. The partition follows from the region,
 * which the client chooses, so a client could otherwise avoid a Deny statement.
 */
const inDefaultPartition = (arn: string): string => arn.replace(/^arn:aws-[a-z-]+:/, 'arn:aws:')

/** Returns true if a statement allows the action on the resource, and no statement denies it. */
export function isAllowed(policy: Policy, action: string, resource: string): boolean {
  const applicable = policy.statements.filter(
    ({ actions, resources }) =>
      actions.some((pattern) => matches(pattern, action.toLowerCase())) &&
      resources.some((pattern) => matches(inDefaultPartition(pattern), inDefaultPartition(resource))),
  )
  return applicable.length > 0 && applicable.every(({ effect }) => effect === 'Allow')
}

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
