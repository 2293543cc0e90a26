/**
 * Reads `DIR/aws.json`, in which the operator states what SQL may call and which AWS identities may log in.
 *
 * @module
 */
import * as v from 'valibot'
import { closedObject, namedMembers, parseAs, text as nonEmptyText } from '../core/json-schema.ts'
import { readTextFile } from '../wire/text-file.ts'
import { policySchema, type Policy } from './policy.ts'
import { parseStrictJson } from './strict-json.ts'

/** The account in the cluster's ARNs, unless aws.json names one. */
export const defaultAccount = '000000000000'

const isHttpUrl = (url: string): boolean => /^https?:\/\//i.test(url) && URL.canParse(url)

const functionSchema = closedObject({
  /** If set, a call is an HTTP POST to this URL instead of a Lambda invocation. It may contain a secret. */
  url: v.exactOptional(v.pipe(nonEmptyText, v.check(isHttpUrl, 'must be an http or https URL'))),
  /** The member of an event's payload that receives the event's idempotency key. */
  eventId: v.exactOptional(nonEmptyText),
})

const functionName = v.pipe(
  v.string(),
  v.regex(/^[\w-]{1,64}$/, 'is not a function name of at most 64 letters, digits, hyphens and underscores'),
)

const identityArn = v.pipe(
  v.string(),
  v.regex(
    /^arn:[a-z-]+:(iam|sts)::\d{12}:\S+$/,
    'is not the ARN of an identity, such as arn:aws:iam::111122223333:role/app',
  ),
)

const configSchema = closedObject({
  account: v.nullish(
    v.message(v.pipe(v.string(), v.regex(/^\d{12}$/)), 'must be a string of 12 digits'),
    defaultAccount,
  ),
  policy: v.optional(policySchema, { Statement: [] }),
  functions: v.nullish(namedMembers(functionName, functionSchema), {}),
  identities: v.nullish(namedMembers(identityArn, policySchema), {}),
})

export type FunctionConfig = v.InferOutput<typeof functionSchema>

export interface AwsConfig {
  readonly account: string
  /** The S3 objects and the functions that SQL may access. */
  readonly policy: Policy
  /** By function name. */
  readonly functions: ReadonlyMap<string, FunctionConfig>
  /** The policy of each AWS identity, by ARN. */
  readonly identities: ReadonlyMap<string, Policy>
}

/** A process's copy of aws.json. */
export interface AwsConfigSource {
  /** Returns undefined if the file does not exist. */
  current(): AwsConfig | undefined
  /** @throws AllwriteError configuration if the file is invalid. The previous configuration then stays in effect. */
  reload(): Promise<void>
}

/** The source has no configuration, and so allows nothing, until its first successful `reload`. */
export function createAwsConfigSource(path: string): AwsConfigSource {
  let config: AwsConfig | undefined
  return {
    current: () => config,
    async reload() {
      config = await readAwsConfig(path)
    },
  }
}

/**
 * Returns undefined if the file does not exist.
 * @throws AllwriteError configuration
 */
export async function readAwsConfig(path: string): Promise<AwsConfig | undefined> {
  const text = await readTextFile(path)
  return text === undefined ? undefined : parseAwsConfig(text, path)
}

/**
 * @param path the file name to use in errors
 * @throws AllwriteError configuration, naming the invalid member
 */
export const parseAwsConfig = (text: string, path: string): AwsConfig =>
  parseAs(configSchema, parseStrictJson(text, `"${path}"`), `"${path}" is invalid`)
