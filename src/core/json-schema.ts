/**
 * Validates parsed JSON against valibot schemas. An error names the member that is wrong. It never quotes a value, which could
 * be a secret.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from './errors.ts'

const isObject = (value: unknown): value is Readonly<Record<string, unknown>> =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

/** Unlike valibot's object schemas, this rejects an array. */
const anyObject = v.custom<Readonly<Record<string, unknown>>>(isObject, 'must be a JSON object')

/** An object that may have no other members. */
export const closedObject = <const Entries extends v.ObjectEntries>(entries: Entries) =>
  v.pipe(
    anyObject,
    // An unknown member is reported first, because it is often the misspelling of a missing one.
    v.rawCheck(({ dataset: { typed, value }, addIssue }) => {
      const unknown = typed && Object.keys(value).find((name) => !Object.hasOwn(entries, name))
      if (typeof unknown === 'string')
        addIssue({ message: `has the unsupported member "${unknown}" (supported: ${Object.keys(entries).join(', ')})` })
    }),
    v.object(entries),
  )

/** An object whose members are named by the user. Unlike `v.record`, it keeps names such as `constructor`. */
export const namedMembers = <Value extends v.GenericSchema>(name: v.GenericSchema<string>, value: Value) =>
  v.pipe(
    anyObject,
    v.transform((members) => new Map(Object.entries(members))),
    v.map(name, value),
  )

export const fields = v.fallback(anyObject, {})
export const text = v.pipe(v.string('must be a non-empty string'), v.nonEmpty('must be a non-empty string'))
export const wholeNumber = v.message(v.pipe(v.number(), v.safeInteger(), v.minValue(0)), 'must be a whole number')

type ListSchema<Item extends v.GenericSchema> = v.GenericSchema<unknown, readonly v.InferOutput<Item>[]>
export const listOf = <Item extends v.GenericSchema>(item: Item): ListSchema<Item> => v.array(item, 'must be a list')

/**
 * Members of messages that another release may have sent. If one is missing or has another type, it gets a default, so that the rest of
 * the message remains usable.
 */
export const lenient = {
  count: v.fallback(wholeNumber, 0),
  number: v.fallback(v.number(), 0),
  flag: v.fallback(v.boolean(), false),
  text: v.fallback(v.string(), ''),
  orNull: <Value extends v.GenericSchema>(value: Value) => v.fallback(v.nullable(value), null),
  optional: <Value extends v.GenericSchema>(
    value: Value,
  ): v.SchemaWithFallback<v.OptionalSchema<Value, undefined>, undefined> => v.fallback(v.optional(value), undefined),
  listOf: <Item extends v.GenericSchema>(item: Item): ListSchema<Item> => v.fallback(listOf(item), []),
  /** All entries must be lenient. */
  object: <const Entries extends v.ObjectEntries>(
    entries: Entries,
  ): v.GenericSchema<unknown, v.InferOutput<v.ObjectSchema<Entries, undefined>>> => {
    const object = v.object(entries)
    return v.fallback(object, () => v.parse(object, {}))
  },
}

/** valibot's own messages quote the value. */
const defaultMessage = ({ expected, input }: v.BaseIssue<unknown>): string =>
  input === undefined ? 'is missing' : `must be of type ${expected}`

const pathItem = ({ type, key }: v.IssuePathItem): string =>
  type === 'array' ? `[${key}]` : type === 'map' ? `["${String(key)}"]` : `.${String(key)}`

/**
 * Returns the value as the schema describes it.
 * @param problem the start of an error's message, such as `invalid request`
 * @throws AllwriteError configuration
 */
export function parseAs<Schema extends v.GenericSchema>(
  schema: Schema,
  value: unknown,
  problem: string,
): v.InferOutput<Schema> {
  const result = v.safeParse(schema, value, { abortEarly: true, message: defaultMessage })
  if (result.success) return result.output
  const [{ path = [], message }] = result.issues
  const member = path.map(pathItem).join('').replace(/^\./, '')
  throw new AllwriteError('configuration', `${problem}: ${member || 'the top level'} ${message}`)
}

/** Returns undefined if the value does not match the schema. */
export function tryParseAs<Schema extends v.GenericSchema>(
  schema: Schema,
  value: unknown,
): v.InferOutput<Schema> | undefined {
  const result = v.safeParse(schema, value, { abortEarly: true })
  return result.success ? result.output : undefined
}
