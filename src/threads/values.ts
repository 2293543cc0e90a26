/**
 * Copies values between threads. The structured clone algorithm alone would turn a Buffer into a Uint8Array, copy the
 * whole pool behind a small Buffer, and drop the fields of an error and the methods of any other object.
 *
 * @module
 */
import { AllwriteError, assert } from '../core/errors.ts'

/** A value that stays in its thread. The other thread gets a stand-in. */
export type Reference = AbortSignal | ((...args: unknown[]) => unknown)

/** No PostgreSQL text contains a NUL character, so no object that is built from users' data has this key. */
const tag = '\0'

type Tagged =
  | { readonly [tag]: 'buffer'; readonly bytes: Uint8Array }
  | { readonly [tag]: 'error'; readonly fields: unknown }
  | { readonly [tag]: 'reference'; readonly description: unknown }

type Fields = Record<string, unknown>

const mapMembers = (value: object, convert: (member: unknown) => unknown): unknown => {
  if (Array.isArray(value)) return value.map(convert)
  if ((Object.getPrototypeOf(value) ?? Object.prototype) === Object.prototype) {
    const copy: Fields = { ...value }
    for (const key in copy) copy[key] = convert(copy[key])
    return copy
  }
  if (value instanceof Map) return new Map(Array.from(value, ([key, member]) => [convert(key), convert(member)]))
  if (value instanceof Set) return new Set(Array.from(value, convert))
  assert(ArrayBuffer.isView(value) || value instanceof SharedArrayBuffer, 'only plain data is copied between threads')
  return value
}

/** Returns a copy that can be posted to another thread. Later changes of `value` do not affect it. */
export const encode = (value: unknown, describe?: (reference: Reference) => unknown): unknown => {
  const convert = (member: unknown): unknown => {
    if (member === null || (typeof member !== 'object' && typeof member !== 'function')) return member
    if (typeof member === 'function' || member instanceof AbortSignal) {
      assert(describe !== undefined, 'only the arguments of an asynchronous call contain functions and signals')
      return { [tag]: 'reference', description: describe(member as Reference) } satisfies Tagged
    }
    if (member instanceof Uint8Array && !(member.buffer instanceof SharedArrayBuffer))
      return { [tag]: 'buffer', bytes: new Uint8Array(member) } satisfies Tagged
    if (member instanceof Error) return { [tag]: 'error', fields: convert(fieldsOf(member)) } satisfies Tagged
    return mapMembers(member, convert)
  }
  return convert(value)
}

/** Reverses {@link encode}. An error keeps its fields, but only an AllwriteError keeps its class. */
export const decode = (value: unknown, standIn?: (description: unknown) => Reference): unknown => {
  const convert = (member: unknown): unknown => {
    if (member === null || typeof member !== 'object') return member
    if (!(tag in member)) return mapMembers(member, convert)
    const tagged = member as Tagged
    if (tagged[tag] === 'buffer') return Buffer.from(tagged.bytes.buffer)
    if (tagged[tag] === 'reference') return standIn?.(tagged.description)
    const { isOurs, ...fields } = convert(tagged.fields) as Fields
    return Object.assign(isOurs === true ? new AllwriteError('internal', '') : new Error(), fields)
  }
  return convert(value)
}

/** A foreign error may refer to any object, such as its connection. Only its primitive fields are copied. */
const fieldsOf = (error: Error): Fields => ({
  ...Object.fromEntries(Object.entries(error).filter(([, field]) => Object(field) !== field)),
  name: error.name,
  message: error.message,
  stack: error.stack,
  ...(error.cause instanceof Error && { cause: error.cause }),
  ...(error instanceof AllwriteError && { isOurs: true, about: error.about }),
})
