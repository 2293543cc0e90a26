import { deepEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import * as v from 'valibot'
import { closedObject, lenient, listOf, namedMembers, parseAs, text } from './json-schema.ts'

test('an error names the member, and never quotes its value', () => {
  const schema = closedObject({ users: namedMembers(text, listOf(v.object({ isAdmin: v.boolean() }))) })
  for (const [value, problem] of [
    [[], 'the top level must be a JSON object'],
    [{}, 'users is missing'],
    [{ user: 'secret' }, 'the top level has the unsupported member "user" (supported: users)'],
    [{ users: { constructor: [{ isAdmin: 'secret' }] } }, 'users["constructor"][0].isAdmin must be of type boolean'],
  ] as const)
    throws(() => parseAs(schema, value, 'invalid file'), { code: 'configuration', message: `invalid file: ${problem}` })
})

test('a message from another release keeps its known members, and gets defaults for the others', () => {
  const { count, flag, object } = lenient
  const schema = object({ count, flag, inner: object({ count }), list: lenient.listOf(text) })
  deepEqual(v.parse(schema, { count: 3, flag: 'yes', later: 1 }), {
    count: 3,
    flag: false,
    inner: { count: 0 },
    list: [],
  })
})
