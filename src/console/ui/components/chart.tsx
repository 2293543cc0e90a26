/**
 * A time-series chart. Its legend shows the values under the pointer, or otherwise a summary. Lines differ in style as
 * well as in colour.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import { formatClock, unknown } from '../format.ts'
import { resolveColor, theme } from '../theme.ts'

export interface Series {
  readonly label: string
  /** One value for each time. Null leaves a gap. */
  readonly values: readonly (number | null)[]
  /** For bars, the number of a `--series-` colour. Default: by the order of the series. */
  readonly color?: number
}

/** A moment that is marked by a vertical line, such as a node failure. */
export interface Marker {
  readonly ms: number
  readonly label: string
}

interface Props {
  readonly title: string
  /** Unix times in ms, ascending. */
  readonly times: readonly number[]
  /** At most five lines, or seven bars. */
  readonly series: readonly Series[]
  readonly fromMs: number
  readonly toMs: number
  readonly format: (value: number) => string
  readonly markers?: readonly Marker[]
  /** Draws counts as stacked bars. The legend then summarizes a series by its sum instead of its latest value. */
  readonly isBars?: boolean
  /** Replaces the legend's summary of each series. */
  readonly summaries?: readonly number[]
  /** Lets the user select a period by dragging. */
  readonly onSelect?: (fromMs: number, toMs: number) => void
}

const dashes = [[], [5, 3], [1.5, 3], [9, 3], [7, 3, 1.5, 3]]
const tickStepsMs = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14_400, 21_600, 43_200].map(
  (seconds) => seconds * 1000,
)
const valueSteps = Array.from({ length: 12 }, (_, index) =>
  [1, 2, 5].map((digit) => Number(`${digit}e${index - 2}`)),
).flat()
const font = '11px Inter, system-ui, sans-serif'

const sumOf = (values: Series['values']): number => values.reduce<number>((sum, value) => sum + (value ?? 0), 0)

function drawMarkers(plot: uPlot, markers: readonly Marker[], color: string): void {
  const { ctx, bbox } = plot
  const ratio = devicePixelRatio
  ctx.save()
  ctx.strokeStyle = ctx.fillStyle = color
  ctx.lineWidth = ratio
  ctx.setLineDash([3 * ratio, 3 * ratio])
  ctx.font = font.replace('11', String(10 * ratio))
  ctx.textAlign = 'center'
  ctx.textBaseline = 'bottom'
  let labelledUpTo = 0
  for (const { ms, label } of markers.toSorted((a, b) => a.ms - b.ms)) {
    const x = plot.valToPos(ms, 'x', true)
    if (x < bbox.left || x > bbox.left + bbox.width) continue
    ctx.beginPath()
    ctx.moveTo(x, bbox.top)
    ctx.lineTo(x, bbox.top + bbox.height)
    ctx.stroke()
    const half = ctx.measureText(label).width / 2
    const center = Math.min(x, ctx.canvas.width - half)
    if (center - half < labelledUpTo) continue
    ctx.fillText(label, center, bbox.top - 2 * ratio)
    labelledUpTo = center + half + 4 * ratio
  }
  ctx.restore()
}

/** Returns the indexes of values that have a gap on both sides. No line would show them. */
function isolatedPoints(plot: uPlot, series: number): number[] {
  const values = Array.from(plot.data[series] ?? [])
  const isGap = (index: number): boolean => typeof values[index] !== 'number'
  return [...values.keys()].filter((index) => !isGap(index) && isGap(index - 1) && isGap(index + 1))
}

function lineOf(index: number): uPlot.Series {
  const stroke = resolveColor(`series-${index + 1}`)
  return {
    stroke,
    width: 1.5,
    dash: (dashes[index] ?? []).map((px) => px * devicePixelRatio),
    points: { show: true, size: 3, fill: stroke, filter: isolatedPoints },
    ...(index === 0 && { fill: stroke.replace('rgb(', 'rgba(').replace(')', ', 0.1)') }),
  }
}

const barOf = (color: number): uPlot.Series => ({
  fill: resolveColor(`series-${color}`),
  width: 0,
  points: { show: false },
  paths: uPlot.paths.bars!({ size: [0.8, 96], align: 1 }),
})

function reportSelection(plot: uPlot, { onSelect }: Props): void {
  const { left, width } = plot.select
  if (width > 0) onSelect?.(plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x'))
  plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false)
}

function optionsOf(host: HTMLElement, current: () => Props, onCursor: (index: number | null) => void): uPlot.Options {
  const axis = { stroke: resolveColor('text-faint'), font, ticks: { show: false } }
  const markerColor = resolveColor('bad')
  const isBars = current().isBars === true
  return {
    width: host.clientWidth,
    height: host.clientHeight,
    ms: 1,
    padding: [14, 12, 0, 0],
    legend: { show: false },
    cursor: {
      y: false,
      drag: { x: current().onSelect !== undefined, y: false, setScale: false, dist: 6 },
      points: isBars ? { show: false } : { size: 6 },
    },
    scales: {
      x: { range: () => [current().fromMs, current().toMs] },
      y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] },
    },
    axes: [
      {
        ...axis,
        size: 24,
        space: 60,
        incrs: tickStepsMs,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, stepMs) =>
          ticks.map((ms) => formatClock(ms).slice(0, stepMs < 60_000 ? 8 : 5)),
      },
      {
        ...axis,
        size: 54,
        space: 26,
        incrs: valueSteps,
        grid: { stroke: resolveColor('line-soft'), width: 1 },
        values: (_plot, ticks) => ticks.map((value) => (value === 0 ? '0' : current().format(value))),
      },
    ],
    series: [
      {},
      ...(isBars
        ? current()
            .series.map(({ color }, index) => barOf(color ?? index + 1))
            .toReversed()
        : current().series.map((_, index) => lineOf(index))),
    ],
    hooks: {
      setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)],
      setSelect: [(plot) => reportSelection(plot, current())],
      draw: [(plot) => drawMarkers(plot, current().markers ?? [], markerColor)],
    },
  }
}

function dataOf({ times, series, isBars }: Props): uPlot.AlignedData {
  if (isBars !== true) return [[...times], ...series.map(({ values }) => [...values])]
  // Each bar reaches from zero to the top of its series. The tallest is drawn first, and the others cover it.
  const tops = series.map((_, last) =>
    times.map((_, step) => sumOf(series.slice(0, last + 1).map(({ values }) => values[step] ?? 0))),
  )
  return [[...times], ...tops.toReversed()]
}

export function Chart(props: Props): VNode {
  const { title, times, series, format, isBars = false } = props
  const host = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | undefined>(undefined)
  const current = useRef(props)
  current.current = props
  const [cursor, setCursor] = useState<number | null>(null)

  useEffect(() => {
    const element = host.current
    if (element === null) return undefined
    const created = new uPlot(
      optionsOf(element, () => current.current, setCursor),
      dataOf(current.current),
      element,
    )
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: element.clientHeight }),
    )
    observer.observe(element)
    plot.current = created
    return () => {
      observer.disconnect()
      created.destroy()
    }
  }, [theme.value, series.length, series.map(({ color }) => color).join()])
  useEffect(() => plot.current?.setData(dataOf(current.current)), [times, series, props.fromMs, props.toMs])

  const legendValue = (values: Series['values']): number | null =>
    cursor === null && isBars ? sumOf(values) : (values[cursor ?? times.length - 1] ?? null)
  const cursorMs = cursor === null ? undefined : times[cursor]
  return (
    <figure class="card chart" aria-label={title}>
      <figcaption>
        <h3>
          {title}
          {cursorMs !== undefined && <span class="faint"> at {formatClock(cursorMs)}</span>}
        </h3>
        <dl class="legend">
          {series.map(({ label, values, color }, number) => {
            const value = (cursor === null ? props.summaries?.[number] : undefined) ?? legendValue(values)
            return (
              <div key={number}>
                <dt class={series.length === 1 && !isBars ? 'visually-hidden' : undefined} title={label}>
                  <svg viewBox="0 0 16 4" class={`swatch series-${color ?? number + 1}`} aria-hidden="true">
                    {isBars ? (
                      <path d="M6 2h10" stroke-width="10" />
                    ) : (
                      <path d="M0 2h16" stroke-dasharray={dashes[number]?.join(' ')} />
                    )}
                  </svg>
                  <span>{label}</span>
                </dt>
                <dd>{value === null ? unknown : format(value)}</dd>
              </div>
            )
          })}
        </dl>
      </figcaption>
      <div class="plot" ref={host} aria-hidden="true" />
    </figure>
  )
}
