/**
 * The headline figures of the overview: those of the cluster, or in the demo those that the bank's clients measured.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { DemoFigures, Overview } from '../../../api.ts'
import { Stat } from '../../components/basics.tsx'
import { Icon } from '../../components/icon.tsx'
import { formatCount, formatDuration, formatRate, plural, unknown } from '../../format.ts'
import { DemoMistake } from './demo-mistake.tsx'

/** An older audit no longer describes the present, ms. */
const auditAgeMsMax = 10_000

export function ClusterFigures({ cluster: { nodes, current, endpoints } }: { readonly cluster: Overview }): VNode {
  const serving = nodes.filter(({ state }) => state === 'serving').length
  const clients = endpoints.reduce((sum, endpoint) => sum + endpoint.clients, 0)
  const latency = (ms: number | null): string => (ms === null ? unknown : formatDuration(ms))
  return (
    <dl class="card stats">
      <Stat
        label="Nodes serving"
        value={`${serving} of ${nodes.length}`}
        tone={serving === nodes.length ? 'good' : serving === 0 ? 'bad' : 'warn'}
        note={serving === nodes.length ? 'All available' : `${formatCount(nodes.length - serving)} unavailable`}
      />
      <Stat
        label="Commits per second"
        value={formatRate(current.commitsPerSecond)}
        note={`${formatRate(current.conflictsPerSecond)} conflicts per second`}
      />
      <Stat
        label="Commit latency, p50"
        value={latency(current.latencyP50Ms)}
        note={current.latencyP99Ms === null ? 'No recent commits' : `p99 ${latency(current.latencyP99Ms)}`}
      />
      <Stat
        label="Sessions on nodes"
        value={formatCount(nodes.reduce((sum, { sessions }) => sum + sessions, 0))}
        note={plural(clients, 'endpoint client')}
      />
    </dl>
  )
}

export function DemoPanel({ demo, cluster }: { readonly demo: DemoFigures; readonly cluster: Overview }): VNode {
  const { audit, expectedTotal } = demo
  const down = cluster.nodes.filter(({ stopped }) => stopped).map(({ id }) => id)
  const ageMs = audit === null ? 0 : cluster.time - audit.time
  const verdict = (
    isRight: boolean,
    right: string,
    wrong: string,
  ): Pick<Parameters<typeof Stat>[0], 'tone' | 'note'> => {
    if (audit === null) return { note: 'Waiting for the first audit' }
    if (!isRight) return { tone: 'bad', note: wrong }
    return ageMs > auditAgeMsMax
      ? { tone: 'warn', note: `Last audited ${formatDuration(ageMs)} ago` }
      : { tone: 'good', note: right }
  }
  return (
    <section class="card demo" aria-label="Demo">
      <p>
        <Icon name="kill" />
        <span>
          <strong>
            {demo.clients} clients are transferring money through the cluster endpoint, without retry logic.
          </strong>{' '}
          {down.length === 0
            ? 'Every node accepts writes. Kill one, and watch these figures.'
            : `Start ${down.join(' and ')} again, and watch the lag return to zero.`}
        </span>
      </p>
      <dl class="stats">
        <Stat
          label="Acknowledged transfers"
          value={formatCount(demo.acknowledgedTransfers)}
          {...verdict(
            audit?.missingTransfers === 0,
            'None is missing',
            `${formatCount(audit?.missingTransfers ?? 0)} missing or backtracked`,
          )}
        />
        <Stat
          label="Client errors"
          value={formatCount(demo.clientErrors)}
          tone={demo.lastError === null ? 'good' : 'warn'}
          note={demo.lastError === null ? 'No error so far' : `Latest: ${demo.lastError}`}
        />
        <Stat
          label="Longest pause"
          value={formatDuration(demo.longestPauseMs)}
          note={`Slowest transfer: ${formatDuration(demo.slowestTransferMs)}`}
        />
        <Stat
          label="Audited total"
          value={audit === null ? unknown : `$${formatCount(audit.total)}`}
          {...verdict(
            audit?.total === expectedTotal && audit.wrongBalances === 0,
            'All balances match the transfers',
            audit?.total === expectedTotal
              ? `The transfers do not match ${plural(audit.wrongBalances, 'balance')}`
              : `Should be $${formatCount(expectedTotal)}`,
          )}
        />
      </dl>
      <DemoMistake audit={audit} />
    </section>
  )
}
