/**
 * Reads `DIR/aws.json`, in which the operator states what SQL may call and which AWS identities may log in.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { readTextFile } from '../wire/text-file.ts'
import { invalidMember, membersOf, textOf } from './json-shape.ts'
import { emptyPolicy, parsePolicy, type Policy } from './policy.ts'

/** The account in the cluster's ARNs, unless aws.json names one. */
export const defaultAccount = '000000000000'

export interface FunctionConfig {
  /** If set, a call is an HTTP POST to this URL instead of a Lambda invocation. It may contain a secret. */
  readonly url?: string
  /** The member of an event's payload that receives the event's idempotency key. */
  readonly eventId?: string
}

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
export function parseAwsConfig(text: string, path: string): AwsConfig {
  try {
    const members = membersOf(parseJson(text), 'the top level', ['account', 'policy', 'functions', 'identities'])
    const account = members.get('account') ?? defaultAccount
    if (typeof account !== 'string' || !/^\d{12}$/.test(account))
      throw invalidMember('account', 'must be a string of 12 digits')
    const named = <T>(section: string, parse: (value: unknown, where: string, name: string) => T): Map<string, T> =>
      new Map(
        [...membersOf(members.get(section) ?? {}, section)].map(([name, value]) => [
          name,
          parse(value, `${section}["${name}"]`, name),
        ]),
      )
    return {
      account,
      policy: members.has('policy') ? parsePolicy(members.get('policy')) : emptyPolicy,
      functions: named('functions', parseFunction),
      identities: named('identities', parseIdentity),
    }
  } catch (thrown) {
    if (!(thrown instanceof AllwriteError)) throw thrown
    throw new AllwriteError('configuration', `"${path}" is invalid: ${thrown.message}`, { hint: thrown.hint })
  }
}

function parseJson(text: string): unknown {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (thrown) {
    // The parser's own message quotes the text, which may contain a secret URL.
    const offset = /at position (\d+)/.exec(String(thrown))?.[1]
    throw invalidMember(
      offset === undefined ? 'the file' : `line ${lineAt(text, Number(offset))}`,
      'is not valid JSON',
      'JSON allows no comments and no trailing commas.',
    )
  }
  rejectDuplicateMembers(text)
  return value
}

const lineAt = (text: string, offset: number): number => text.slice(0, offset).split('\n').length

/** `JSON.parse` keeps only the last of two members with the same name, which could drop a Deny statement. */
function rejectDuplicateMembers(validJson: string): void {
  const openObjects: Set<unknown>[] = []
  for (const { 0: token, 1: name, 2: colon, index } of validJson.matchAll(/("(?:[^"\\]|\\.)*")(\s*:)?|[{}]/g)) {
    if (token === '{') openObjects.push(new Set())
    if (token === '}') openObjects.pop()
    if (name === undefined || colon === undefined) continue
    if (openObjects.at(-1)?.has(JSON.parse(name)))
      throw invalidMember(`line ${lineAt(validJson, index)}`, `repeats the member ${name}`)
    openObjects.at(-1)?.add(JSON.parse(name))
  }
}

function parseFunction(value: unknown, where: string, name: string): FunctionConfig {
  if (!/^[\w-]{1,64}$/.test(name))
    throw invalidMember(where, 'is not a function name', 'Use at most 64 letters, digits, hyphens and underscores.')
  const members = membersOf(value, where, ['url', 'eventId'])
  return {
    ...(members.has('url') && { url: parseUrl(members.get('url'), `${where}.url`) }),
    ...(members.has('eventId') && { eventId: textOf(members.get('eventId'), `${where}.eventId`) }),
  }
}

function parseUrl(value: unknown, where: string): string {
  const url = textOf(value, where)
  if (!/^https?:\/\//i.test(url) || !URL.canParse(url)) throw invalidMember(where, 'must be an http or https URL')
  return url
}

function parseIdentity(value: unknown, where: string, arn: string): Policy {
  if (!/^arn:[a-z-]+:(iam|sts)::\d{12}:\S+$/.test(arn))
    throw invalidMember(where, 'is not the ARN of an identity', 'For example: arn:aws:iam::111122223333:role/app.')
  return parsePolicy(value, where)
}
