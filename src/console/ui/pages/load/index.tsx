/**
 * The load page: the average number of active sessions over time, and what they ran and waited for.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useMemo, useState } from 'preact/hooks'
import type { Load, LoadDimension, LoadRequest, Overview } from '../../../api.ts'
import { Empty, PageHeader, Stat } from '../../components/basics.tsx'
import { Chart } from '../../components/chart.tsx'
import { Loaded } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { periods, Segmented } from '../../components/inputs.tsx'
import { useQuery } from '../../data/hooks.ts'
import {
  compareNames,
  formatCount,
  formatDuration,
  formatPercent,
  formatRate,
  formatTime,
  unknown,
} from '../../format.ts'
import { rangeAround, RangeControls, useRange, type Range } from './range.tsx'
import { dimensionNames, TopLoad } from './top.tsx'

const dimensions = Object.entries(dimensionNames) as [LoadDimension, string][]
/** The grey among the series colours. */
const othersColor = 5

type Filter = Pick<LoadRequest, LoadDimension>

const sumOf = (values: readonly number[]): number => values.reduce((sum, value) => sum + value, 0)

interface ChartProps {
  readonly load: Load
  readonly nowMs: number
  readonly onZoom: (range: Range) => void
}

function LoadChart({ load, nowMs, onZoom }: ChartProps): VNode {
  return useMemo(() => {
    const { time, stepMs, total, by, top, average } = load
    // Sorted by name, so that two series do not swap their colours when they swap ranks.
    const series = load.series
      .toSorted((one, other) => compareNames(one.name, other.name))
      .map(({ name, values }, index) => ({ label: name, values, color: index + (index + 1 < othersColor ? 1 : 2) }))
    const summaries = series.map(({ label }) => top[by].find(({ name }) => name === label)?.load ?? 0)
    if (top[by].length > series.length) {
      const restOf = (all: number, parts: readonly number[]): number =>
        Math.max(Number((all - sumOf(parts)).toFixed(3)), 0)
      const values = total.map(
        (all, step) =>
          all &&
          restOf(
            all,
            series.map((one) => one.values[step] ?? 0),
          ),
      )
      series.push({ label: 'Others', values, color: othersColor })
      summaries.push(restOf(average, summaries))
    }
    return (
      <div class="load-chart">
        <Chart
          title={`Average active sessions, per ${formatDuration(stepMs)}`}
          times={time}
          series={series}
          summaries={summaries}
          fromMs={time[0] ?? 0}
          toMs={(time.at(-1) ?? 0) + stepMs}
          format={formatRate}
          isBars
          onSelect={(fromMs, toMs) => onZoom(rangeAround((fromMs + toMs) / 2, toMs - fromMs, nowMs))}
        />
      </div>
    )
  }, [load])
}

function Figures({ load, cluster }: { readonly load: Load; readonly cluster: Overview }): VNode {
  const { average, total, time, top } = load
  const peak = Math.max(...total.map((value) => value ?? 0))
  const loadOf = (prefix: string): number =>
    sumOf(top.wait.map((wait) => (wait.name.startsWith(prefix) ? wait.load : 0)))
  const machines = cluster.machines.filter(({ id }) => cluster.nodes.some(({ machine }) => machine === id))
  const cores = sumOf(machines.map(({ cpu }) => cpu?.cores ?? 0))
  return (
    <dl class="card stats">
      <Stat label="Average load" value={formatRate(average)} note="Active sessions" />
      <Stat
        label="Peak load"
        value={formatRate(peak)}
        note={peak > 0 ? `At ${formatTime(time[total.indexOf(peak)] ?? 0)}` : 'No activity'}
      />
      <Stat
        label="On CPU"
        value={formatRate(loadOf('CPU'))}
        tone={cores > 0 && loadOf('CPU') > cores ? 'warn' : undefined}
        note={`Cores: ${cores > 0 ? formatCount(cores) : unknown}`}
      />
      <Stat
        label="Waiting in Allwrite"
        value={formatRate(loadOf('Allwrite:'))}
        note={average > 0 ? `${formatPercent(loadOf('Allwrite:'), average)} of the load` : 'No activity'}
      />
    </dl>
  )
}

function Filters({
  filter,
  onChange,
}: {
  readonly filter: Filter
  readonly onChange: (filter: Filter) => void
}): VNode | null {
  const active = dimensions.filter(([dimension]) => filter[dimension])
  if (active.length === 0) return null
  return (
    <>
      <div class="toolbar">
        {active.map(([dimension, label]) => (
          <button
            key={dimension}
            type="button"
            class="button load-filter"
            aria-label={`Remove the filter by ${label.toLowerCase()}`}
            onClick={() => onChange({ ...filter, [dimension]: '' })}
          >
            <span>
              {label} = {filter[dimension]}
            </span>
            <Icon name="close" />
          </button>
        ))}
      </div>
      {filter.statement && <pre class="code-block">{filter.statement}</pre>}
    </>
  )
}

export function LoadPage({ cluster }: { readonly cluster: Overview }): VNode {
  const [range, setRange] = useRange(cluster.demo === undefined ? 900 : 300)
  const [by, setBy] = useState<LoadDimension>('wait')
  const [filter, setFilter] = useState<Filter>({})
  const polled = useQuery('load', { ...range, ...filter, by }, range.seconds > 3600 ? 30_000 : undefined)
  const top = (load: Load, dimension: LoadDimension): VNode => (
    <TopLoad load={load} dimension={dimension} onSelect={(name) => setFilter({ ...filter, [dimension]: name })} />
  )
  return (
    <>
      <PageHeader
        title="Load"
        summary="What active sessions ran and waited for. Drag across the chart to zoom, or select a row to filter."
      >
        <Segmented
          label="Period"
          options={periods}
          value={range.seconds}
          onChange={(seconds) => setRange({ ...range, seconds })}
        />
      </PageHeader>
      <Loaded from={polled}>
        {(load) => (
          <>
            <Figures load={load} cluster={cluster} />
            <div class="toolbar load-controls">
              <Segmented label="Group by" options={dimensions} value={by} onChange={setBy} />
              <RangeControls range={range} nowMs={cluster.time} onChange={setRange} />
            </div>
            <Filters filter={filter} onChange={setFilter} />
            {load.average > 0 ? (
              <>
                <LoadChart load={load} nowMs={cluster.time} onZoom={setRange} />
                <div class="columns top">
                  {top(load, 'wait')}
                  {top(load, 'statement')}
                </div>
                <div class="load-lists">
                  {top(load, 'role')}
                  {top(load, 'database')}
                  {top(load, 'node')}
                </div>
              </>
            ) : (
              <div class="card">
                <Empty
                  icon="load"
                  title={load.total.includes(0) ? 'No load in this period' : 'No samples in this period'}
                >
                  <p>
                    Active sessions are sampled once a second. The history begins when this machine’s supervisor starts.
                  </p>
                </Empty>
              </div>
            )}
          </>
        )}
      </Loaded>
    </>
  )
}
