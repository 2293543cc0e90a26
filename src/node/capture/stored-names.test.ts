import assert from 'node:assert/strict'
import { test } from 'node:test'
import { namesInValue } from './stored-names.ts'

test('the names in an object identifier are found in signatures, quotes and arrays', () => {
  const qualified = (value: string): string[] => namesInValue(value).objects.filter((_, at) => at % 3 === 0)
  assert.deepEqual(qualified('s.f(t[],"A, ""b""".c)'), ['s.f', 'public.t', 'A, "b".c'])
  assert.deepEqual(qualified(String.raw`[0:1]={s.t,"\"A {b}\""}`), ['s.t', 'public.A {b}'])
  assert.deepEqual(namesInValue('16400'), { objects: [], roles: [] })
})

test('names are found in nested rows, ranges and privileges', () => {
  const { objects } = namesInValue(String.raw`{"(1,\"\"\"A (b)\"\"\",\"[s.t,u)\")"}`)
  for (const name of ['public.A (b)', 's.t', 'public.u']) assert(objects.includes(name), name)
  const { roles } = namesInValue(String.raw`{"Ann=r*w/\"b c\""}`)
  for (const name of ['Ann', 'b c']) assert(roles.includes(name), name)
})
