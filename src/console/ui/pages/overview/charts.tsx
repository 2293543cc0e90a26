/**
 * The overview's charts of throughput, latency, conflicts, lag, CPU and disk space. Node failures are marked on each of them.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useMemo } from 'preact/hooks'
import type { ClusterEvent, MetricHistory } from '../../../api.ts'
import { Chart } from '../../components/chart.tsx'
import { formatDuration, formatRate } from '../../format.ts'

/** A shorter history is drawn at the right of a period of this length, ms. */
const spanMsMin = 60_000

interface Props {
  readonly history: MetricHistory
  readonly events: readonly ClusterEvent[]
  readonly nowMs: number
}

export function Charts({ history, events, nowMs }: Props): VNode {
  // The overview changes more often than the history, and redrawing the charts is its most expensive part.
  return useMemo(() => {
    const toMs = history.time.at(-1) ?? nowMs
    const shared = {
      times: history.time,
      fromMs: Math.min(history.time[0] ?? toMs, toMs - spanMsMin),
      toMs,
      markers: events
        .filter(({ kind, severity }) => kind === 'node' && severity === 'critical')
        .map(({ time, node }) => ({ ms: time, label: node ?? '' })),
    }
    const latencies = [
      { label: 'p50', values: history.latencyP50Ms },
      { label: 'p99', values: history.latencyP99Ms },
    ]
    return (
      <div class="columns">
        <Chart
          {...shared}
          title="Commits per second"
          format={formatRate}
          series={[{ label: 'Commits', values: history.commitsPerSecond }]}
        />
        <Chart {...shared} title="Commit latency" format={formatDuration} series={latencies} />
        <Chart
          {...shared}
          title="Conflicts per second"
          format={formatRate}
          series={[{ label: 'Conflicts', values: history.conflictsPerSecond }]}
        />
        <Chart
          {...shared}
          title="Largest lag, in journal entries"
          format={formatRate}
          series={[{ label: 'Lag', values: history.lag }]}
        />
        <Chart
          {...shared}
          title="CPU of the busiest machine"
          format={(percent) => `${formatRate(percent)}%`}
          series={[{ label: 'CPU', values: history.cpuPercent }]}
        />
        <Chart
          {...shared}
          title="Least free disk space, in GiB"
          format={formatRate}
          series={[{ label: 'Free', values: history.diskFreeBytes.map((bytes) => bytes && bytes / 2 ** 30) }]}
        />
      </div>
    )
  }, [history])
}
