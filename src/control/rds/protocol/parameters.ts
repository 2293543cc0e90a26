/**
 * Reads the parameters of an AWS Query request. A structure is flattened to `Name.Field`, and a list to
 * `Name.member.1`, where the middle word differs from list to list. Pure.
 *
 * @module
 */
import { invalidValue, RdsError } from './errors.ts'

const listLengthMax = 100
const textLengthMax = 4_096

/** Every accessor throws an RdsError that names the invalid parameter. */
export class Parameters {
  readonly #values: ReadonlyMap<string, string>
  readonly #prefix: string

  constructor(values: ReadonlyMap<string, string>, prefix = '') {
    this.#values = values
    this.#prefix = prefix
  }

  /** The distinct names at this level. */
  get names(): readonly string[] {
    const own = [...this.#values.keys()].filter((key) => key.startsWith(this.#prefix))
    return [...new Set(own.map((key) => key.slice(this.#prefix.length).split('.')[0] ?? ''))]
  }

  has(name: string): boolean {
    return this.names.includes(name)
  }

  text(name: string): string | undefined {
    const value = this.#values.get(this.#prefix + name)
    if (value !== undefined && (value.length > textLengthMax || /[^\t\n\r -\uFFFD]/.test(value)))
      throw invalidValue(`${this.#prefix}${name} is too long or contains a control character.`)
    return value
  }

  required(name: string): string {
    const value = this.text(name)
    if (value) return value
    throw new RdsError('MissingParameter', `The parameter ${this.#prefix}${name} is required.`)
  }

  /** Returns the identifier of a resource in lower case. The parameter may also be the resource's ARN. */
  identifier(name: string): string {
    return identifierOf(this.required(name))
  }

  optionalIdentifier(name: string): string | undefined {
    return this.text(name) ? this.identifier(name) : undefined
  }

  /** Returns the identifier for a new resource, which must follow the naming rules of RDS. */
  newIdentifier(name: string): string {
    const value = this.required(name).toLowerCase()
    if (value.length <= 63 && /^[a-z][a-z0-9]*(?:-[a-z0-9]+)*$/.test(value)) return value
    throw invalidValue(
      `${name} must have at most 63 letters, digits and single hyphens, start with a letter, and not end with a hyphen.`,
    )
  }

  flag(name: string): boolean | undefined {
    const value = this.choice(name, ['true', 'false'])
    return value === undefined ? undefined : value === 'true'
  }

  integer(name: string, min = 0, max = 2 ** 31 - 1): number | undefined {
    const value = this.text(name)
    if (value === undefined) return undefined
    if (/^\d+$/.test(value) && Number(value) >= min && Number(value) <= max) return Number(value)
    throw invalidValue(`${this.#prefix}${name} must be an integer from ${min} to ${max}.`)
  }

  /** Compares without regard to case, and returns the spelling in `choices`. */
  choice<Choice extends string>(name: string, choices: readonly Choice[]): Choice | undefined {
    const value = this.text(name)?.toLowerCase()
    const found = choices.find((choice) => choice.toLowerCase() === value)
    if (value === undefined || found !== undefined) return found
    throw invalidValue(`${this.#prefix}${name} must be ${choices.join(' or ')}.`)
  }

  /** Returns a required ISO 8601 time as Unix time in ms. A time without an offset is in UTC. */
  time(name: string): number {
    const [text, offset] = /^\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)?$/.exec(this.required(name)) ?? []
    const ms = Date.parse(`${text}${offset === undefined ? 'Z' : ''}`)
    if (text === undefined || Number.isNaN(ms)) throw invalidValue(`${name} must be a time in ISO 8601 format.`)
    return ms
  }

  structure(name: string): Parameters {
    return new Parameters(this.#values, `${this.#prefix}${name}.`)
  }

  /** Returns undefined if the list is absent. An empty list is sent as `Name=`. */
  texts(name: string): string[] | undefined {
    return this.#elements(name)?.map((element) => this.required(element))
  }

  structures(name: string): Parameters[] | undefined {
    return this.#elements(name)?.map((element) => this.structure(element))
  }

  #elements(name: string): string[] | undefined {
    if (!this.has(name)) return undefined
    const [word, ...otherWords] = this.structure(name).names
    const list = `${name}.${word}`
    const indexes = word === undefined ? [] : this.structure(list).names
    const isNumbered = indexes.length <= listLengthMax && indexes.every((_, at) => indexes.includes(String(at + 1)))
    if (!isNumbered || otherWords.length > 0 || this.text(name) || (word !== undefined && indexes.length === 0))
      throw invalidValue(`${this.#prefix}${name} must be a list of at most ${listLengthMax} elements, numbered from 1.`)
    return indexes.map((_, at) => `${list}.${at + 1}`)
  }
}

export const identifierOf = (nameOrArn: string): string => nameOrArn.replace(/^arn:(?:[^:]*:){5}/, '').toLowerCase()
