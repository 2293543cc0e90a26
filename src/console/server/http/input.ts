/**
 * Reads and validates the fields of a request. Every function throws HttpError 400 if the input is invalid.
 *
 * @module
 */
import type { IncomingMessage } from 'node:http'
import { HttpError } from './errors.ts'

const bodyBytesMax = 16 * 1024

const invalid = (reason: string): HttpError => new HttpError(400, `invalid request: ${reason}`)

/** The fields of a JSON body or a query string. A field that is null counts as missing. */
export class Input {
  readonly #fields: ReadonlyMap<string, unknown>

  constructor(fields: Iterable<readonly [string, unknown]>) {
    this.#fields = new Map(fields)
  }

  has(name: string): boolean {
    return this.#fields.get(name) != null
  }

  text(name: string, fallback?: string): string {
    return textOf(name, this.#fields.get(name) ?? fallback)
  }

  texts(name: string): readonly string[] {
    const values: unknown = this.#fields.get(name)
    if (!Array.isArray(values) || values.length === 0) throw invalid(`"${name}" must be a list of strings`)
    return values.map((value) => textOf(name, value))
  }

  integer(name: string, min: number, max: number, fallback?: number): number {
    const given = this.#fields.get(name) ?? fallback
    const value = typeof given === 'string' && /^\d+$/.test(given) ? Number(given) : given
    if (typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max) return value
    throw invalid(`"${name}" must be an integer from ${min} to ${max}`)
  }

  oneOf<const Choice extends string>(name: string, choices: readonly Choice[], fallback?: Choice): Choice {
    const choice = choices.find((one) => one === (this.#fields.get(name) ?? fallback))
    if (choice === undefined) throw invalid(`"${name}" must be one of ${choices.join(', ')}`)
    return choice
  }

  object(name: string): Input {
    return inputOf(`"${name}"`, this.#fields.get(name))
  }
}

/** PostgreSQL's strings cannot contain NUL, and in a start-up packet it would begin another parameter. */
function textOf(name: string, value: unknown): string {
  if (typeof value === 'string' && !value.includes('\0')) return value
  throw invalid(`"${name}" must be a string without NUL characters`)
}

function inputOf(what: string, value: unknown): Input {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) throw invalid(`${what} must be an object`)
  return new Input(Object.entries(value))
}

/** Requires the JSON content type, which a page from another origin cannot send without a CORS preflight. */
export async function readJsonBody(request: IncomingMessage): Promise<Input> {
  if (!/^application\/json\s*(?:;|$)/i.test(request.headers['content-type'] ?? ''))
    throw invalid('the content type must be application/json')
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of request.iterator({ destroyOnReturn: false })) {
    chunks.push(chunk as Buffer)
    bytes += (chunk as Buffer).length
    if (bytes > bodyBytesMax) throw invalid('the body is too long')
  }
  let value: unknown
  try {
    value = bytes === 0 ? {} : JSON.parse(Buffer.concat(chunks).toString())
  } catch {
    throw invalid('the body is not valid JSON')
  }
  return inputOf('the body', value)
}
