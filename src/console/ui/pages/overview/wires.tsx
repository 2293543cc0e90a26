/**
 * Draws the connections of the topology diagram. It measures its parent's boxes, which have a `data-box` name, so CSS
 * alone decides the layout.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'

export interface Wire {
  readonly from: string
  readonly to: string
  readonly state: 'idle' | 'active' | 'broken'
}

interface Box {
  readonly left: number
  readonly right: number
  readonly top: number
  readonly bottom: number
  readonly middle: number
}

/** The distance between the nodes and the vertical wires of the narrow layout, px. */
const railPx = 17

function measureBoxes(parent: Element): Readonly<Record<string, Box>> {
  const origin = parent.getBoundingClientRect()
  return Object.fromEntries(
    [...parent.querySelectorAll<HTMLElement>('[data-box]')].map((element) => {
      const { x, y, width, height } = element.getBoundingClientRect()
      const [left, top] = [Math.round(x - origin.x), Math.round(y - origin.y)]
      return [
        element.dataset['box'],
        { left, top, right: left + width, bottom: top + height, middle: top + height / 2 },
      ]
    }),
  )
}

/** Returns a wire's path, and the point on it near the node at which a break is marked. */
function route(from: Box, to: Box, isInbound: boolean): { path: string; x: number; y: number } {
  const mark = isInbound ? { x: to.left, y: to.middle } : { x: from.right, y: from.middle }
  if (to.left > from.right) {
    // The straight part crosses the border of the node's machine.
    const [start, end] = isInbound ? [from.right, to.left - 24] : [from.right + 24, to.left]
    const bend = (start + end) / 2
    const path = `M${from.right} ${from.middle}H${start}C${bend} ${from.middle} ${bend} ${to.middle} ${end} ${to.middle}H${to.left}`
    return { path, x: mark.x + (isInbound ? -24 : 24), y: mark.y }
  }
  // The boxes are stacked, so the wires run down the margins.
  if (isInbound) {
    const x = to.left - railPx
    return { path: `M${from.left} ${from.middle}H${x + 6}q-6 0 -6 6V${to.middle - 6}q0 6 6 6H${to.left}`, x, y: mark.y }
  }
  const x = from.right + railPx
  return { path: `M${from.right} ${from.middle}H${x - 6}q6 0 6 6V${to.middle - 6}q0 6 -6 6H${to.right}`, x, y: mark.y }
}

const paintOrder = ['broken', 'idle', 'active']

export function Wires({ wires }: { readonly wires: readonly Wire[] }): VNode {
  const svg = useRef<SVGSVGElement>(null)
  const [boxes, setBoxes] = useState<Readonly<Record<string, Box>>>({})
  const measure = (): void => {
    if (!svg.current?.parentElement) return
    const measured = measureBoxes(svg.current.parentElement)
    setBoxes((known) => (JSON.stringify(known) === JSON.stringify(measured) ? known : measured))
  }
  useLayoutEffect(measure, [wires])
  useLayoutEffect(() => {
    const observer = new ResizeObserver(measure)
    if (svg.current?.parentElement) observer.observe(svg.current.parentElement)
    return () => observer.disconnect()
  }, [])
  const routes = wires
    .toSorted((a, b) => paintOrder.indexOf(a.state) - paintOrder.indexOf(b.state))
    .flatMap(({ from, to, state }) => {
      const [start, end] = [boxes[from], boxes[to]]
      return start && end ? [{ key: `${from} ${to}`, state, ...route(start, end, to !== 'journal') }] : []
    })
  return (
    <svg ref={svg} class="wires" aria-hidden="true">
      {routes.map(({ key, state, path }) => (
        <path key={key} class={`wire ${state}`} d={path} />
      ))}
      {routes
        .filter(({ state }) => state === 'broken')
        .map(({ key, x, y }) => (
          <g key={key} class="break" transform={`translate(${x} ${y})`}>
            <circle r="7" />
            <path d="M-2.5 -2.5l5 5m0 -5l-5 5" />
          </g>
        ))}
    </svg>
  )
}
