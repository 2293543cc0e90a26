import assert from 'node:assert/strict'
import { test } from 'node:test'
import { generateHistory, generatorNames } from './generate.ts'
import { formatHistory, type History } from './history.ts'
import { parseOptions } from './options.ts'

const nodes = 2
const seeds = (count: number): number[] => Array.from({ length: count }, (_, seed) => seed)
const sqlOf = ({ steps }: History, part: string): string[] =>
  steps.filter((step) => step.part === part).flatMap(({ statements }) => statements.map(({ sql }) => sql))

test('a seed always generates the same history, and other seeds generate other histories', () => {
  const generate = (): History[] => seeds(20).map((seed) => generateHistory(seed, { nodes }))
  assert.deepEqual(generate(), generate())
  assert.equal(new Set(generate().map(formatHistory)).size, 20)
})

test('a history is plain data', () => {
  const history = generateHistory(1, { nodes, only: ['cdc'] })
  assert.deepEqual(JSON.parse(JSON.stringify(history)), history)
})

test('every generator has a unique name, and is used', () => {
  assert.deepEqual(
    generatorNames.filter((name, i) => generatorNames.indexOf(name) !== i),
    [],
  )
  const unused = new Set(generatorNames)
  for (let seed = 0; seed < 1000 && unused.size > 0; seed++)
    for (const part of generateHistory(seed, { nodes }).parts) unused.delete(part)
  assert.deepEqual([...unused], [])
})

test('omitting a step leaves the other steps unchanged', () => {
  for (const seed of seeds(20)) {
    const [whole, rest] = [generateHistory(seed, { nodes }), generateHistory(seed, { nodes, omit: ['step 1'] })]
    assert.deepEqual(sqlOf(rest, 'step 1'), [])
    assert.deepEqual(sqlOf(rest, 'step 2'), sqlOf(whole, 'step 2'))
  }
})

test('a history uses the generators that are asked for, and none that is omitted', () => {
  for (const seed of seeds(20)) {
    const history = generateHistory(seed, { nodes, only: ['xml', 'batching'], omit: ['delete'] })
    assert.match(formatHistory(history), /c_xml xml/)
    assert.deepEqual(new Set(history.steps.map(({ route }) => route)), new Set(['set-up', 'batching']))
    assert.doesNotMatch(formatHistory(history), /^DELETE/m)
  }
})

test('the command rejects an unknown generator and an invalid number', () => {
  assert.throws(() => parseOptions(['--only', 'xml,nope']), /there is no generator "nope"/)
  assert.throws(() => parseOptions(['--nodes', '1']), /--nodes: "1" is not an integer of at least 2/)
})
