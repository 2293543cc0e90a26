import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { emptyView, parseView } from '../../proxy/view.ts'
import { clusterView } from './cluster-view.ts'
import type { NodeReport } from '../model/node-report.ts'

test('proxies receive conflict counts summed over all nodes per table, highest first and limited in number', () => {
  const slot = (id: number, conflicts: readonly (readonly [table: string, reason: string, count: number])[]) =>
    ({
      id,
      state: 'serving',
      journalPosition: 1,
      draining: false,
      agentStatus: {
        position: 1,
        sessions: 0,
        counts: [
          {
            database: 'shop',
            committed: 1,
            conflicts: conflicts.map(([table, reason, count]) => ({ table, reason, count })),
          },
        ],
      },
    }) as unknown as NodeReport
  const many = Array.from({ length: 400 }, (_, n) => [`public.t${n}`, 'certification', 1] as const)
  const view = clusterView(
    [
      slot(1, [
        ['public.a', 'certification', 2],
        ['public.a', 'brute_force', 3],
        ['public.b', 'certification', 9],
      ]),
      slot(2, [['public.a', 'certification', 5], ...many]),
    ],
    { basePort: 1, pin: emptyView.pin, paused: false, hasOneProxy: true, tls: false },
  )
  const told = parseView(JSON.stringify(view))
  deepEqual(told.conflicts.slice(0, 2), [
    { database: 'shop', table: 'public.a', count: 10 },
    { database: 'shop', table: 'public.b', count: 9 },
  ])
  equal(told.conflicts.length, 256)
  deepEqual(parseView('{}').conflicts, [])
})

test('unresponsive or partitioned nodes are chosen only if no better node exists', () => {
  const view = (...states: readonly NodeReport['state'][]) => {
    const nodes = states.map(
      (state, at) => ({ id: at + 1, state, draining: false, isFar: false }) as unknown as NodeReport,
    )
    const { nodes: seen, isolated } = clusterView(nodes, { basePort: 1, ...emptyView })
    return [seen.filter(({ serving }) => serving).map(({ id }) => id), isolated]
  }
  deepEqual(view('isolated', 'silent', 'serving'), [[3], false])
  deepEqual(view('isolated', 'silent', 'down'), [[2], false])
  deepEqual(view('isolated', 'down', 'isolated'), [[1, 3], true])
})

test('lag and isolation are judged within each region', () => {
  const slot = (id: number, state: string, position: number) =>
    ({
      id,
      state,
      draining: false,
      agentStatus: { position, journalPosition: position, counts: [] },
    }) as unknown as NodeReport
  const regions = { own: 'eu', primary: 'us', regionOfNode: (id: number) => (id === 1 ? 'us' : 'eu') }
  const view = clusterView([slot(1, 'silent', 900), slot(2, 'isolated', 100), slot(3, 'isolated', 90)], {
    basePort: 1,
    pin: emptyView.pin,
    paused: false,
    hasOneProxy: true,
    tls: false,
    regions,
    staleMsOf: (position) => 1_000 - position,
  })
  const { isolated, nodes } = parseView(JSON.stringify(view))
  equal(isolated, true)
  deepEqual(
    nodes.slice(1).map(({ serving, lag, staleMs }) => [serving, lag, staleMs]),
    [
      [true, 0, 900],
      [true, 10, 910],
    ],
  )
})
