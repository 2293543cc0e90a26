import assert from 'node:assert/strict'
import { test } from 'node:test'
import { combineReports, type Report } from './combine-reports.ts'

/** A node with an unused share that ends at `high`. The last lease ends at 300. */
const share = (high: number, more: Partial<Report> = {}): Report => ({
  name: 'public.s',
  oid: '1',
  epoch: 7,
  nodes: 3,
  increment: '1',
  cycle: false,
  leased: '300',
  high: String(high),
  isEmpty: false,
  position: String(high - 99),
  called: false,
  previous: String(high - 100),
  issued: null,
  knows: true,
  leads: false,
  runs: 'elsewhere',
  ...more,
})
const at = (value: number) => ({ position: String(value), called: true, issued: String(value) })
const owner = share(100, { runs: 'here', leads: true, ...at(42) })
const valueOf = (own: Report, others: readonly (Report | undefined)[], isDump = false): number =>
  Number(combineReports(own, others, isDump).value)

test('the position is the furthest value that a node has allocated', () => {
  assert.equal(valueOf(share(200), [owner, share(300)]), 42)
  assert.equal(valueOf(share(200, at(105)), [owner, share(300)]), 105)
  assert.equal(valueOf(share(200, { runs: 'everywhere', ...at(105) }), [share(100, at(42)), share(300)]), 105)
})

test('an unused sequence is not marked as called', () => {
  const unused = share(100, { runs: 'here', leads: true })
  assert.deepEqual(combineReports(share(200), [unused, share(300)], false), { value: 1n, called: false })
})

test('if a node has lost its values, the position is one that no node has passed', () => {
  assert.equal(valueOf(share(200), [undefined, undefined]), 300)
  assert.equal(valueOf(share(200), [undefined, share(300)]), 200)
  assert.equal(valueOf(share(200, { runs: 'everywhere', ...at(105) }), [share(100), share(250, { knows: false })]), 300)
})

test('only a dump allows for an unresponsive node that does not have the active range', () => {
  assert.equal(valueOf(share(200), [owner, undefined]), 42)
  assert.equal(valueOf(share(200), [owner, undefined], true), 300)
})

test('a report from before a restart does not count', () => {
  assert.equal(valueOf(owner, [share(200, { epoch: 6, ...at(150) }), share(300)]), 42)
})
