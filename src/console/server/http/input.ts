/**
 * Reads and validates the fields of a request. Every function throws HttpError 400 if the input is invalid.
 *
 * @module
 */
import type { IncomingMessage } from 'node:http'
import * as v from 'valibot'
import { AllwriteError } from '../../../core/errors.ts'
import { parseAs } from '../../../core/json-schema.ts'
import { HttpError } from './errors.ts'

const bodyBytesMax = 16 * 1024

const invalid = (reason: string): HttpError => new HttpError(400, `invalid request: ${reason}`)

/** PostgreSQL's strings cannot contain NUL, and in a start-up packet it would begin another parameter. */
export const text = v.message(v.pipe(v.string(), v.excludes('\0')), 'must be a string without NUL characters')

/** In a query string, an integer is a string of digits. */
export const integer = (min: number, max: number) =>
  v.message(
    v.pipe(
      v.union([v.number(), v.pipe(v.string(), v.digits(), v.toNumber())]),
      v.integer(),
      v.minValue(min),
      v.maxValue(max),
    ),
    `must be an integer from ${min} to ${max}`,
  )

export const oneOf = <const Choice extends string>(choices: readonly Choice[]) =>
  v.picklist(choices, `must be one of ${choices.join(', ')}`)

/** Returns the given fields of a JSON body or a query string. */
export function parseInput<const Entries extends v.ObjectEntries>(
  entries: Entries,
  input: unknown,
): v.InferOutput<v.ObjectSchema<Entries, undefined>> {
  try {
    return parseAs(v.object(entries), input, 'invalid request')
  } catch (thrown) {
    throw new HttpError(400, AllwriteError.from(thrown).message)
  }
}

/** Requires the JSON content type, which a page from another origin cannot send without a CORS preflight. */
export async function readJsonBody(request: IncomingMessage): Promise<unknown> {
  if (!/^application\/json\s*(?:;|$)/i.test(request.headers['content-type'] ?? ''))
    throw invalid('the content type must be application/json')
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of request.iterator({ destroyOnReturn: false })) {
    chunks.push(chunk as Buffer)
    bytes += (chunk as Buffer).length
    if (bytes > bodyBytesMax) throw invalid('the body is too long')
  }
  try {
    return bytes === 0 ? {} : JSON.parse(Buffer.concat(chunks).toString())
  } catch {
    throw invalid('the body is not valid JSON')
  }
}
