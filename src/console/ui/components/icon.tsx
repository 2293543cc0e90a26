/**
 * The console's icons: strokes on a 16 × 16 grid. They are decorative, so each one needs a text label beside it.
 *
 * @module
 */
import type { VNode } from 'preact'

const ring = 'M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z'

const paths = {
  overview: 'M2 2.5h5v6H2zM9.5 2.5H14v3H9.5zM9.5 8H14v5.5H9.5zM2 11h5v2.5H2z',
  load: 'M1.5 8.5h2.8l2-5.5 3.2 10 2-4.5h3',
  conflicts: 'M2 4h2.5l7 8H14M2 12h2.5l2-2.3M14 4h-2.5l-2 2.3M12.5 2l2 2-2 2M12.5 10l2 2-2 2',
  sessions:
    'M6 7.5a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5zM1.5 13.5c.3-2.3 2-3.5 4.5-3.5s4.2 1.2 4.5 3.5M11 2.8a2.4 2.4 0 0 1 0 4.4M12.5 10.4c1.1.5 1.8 1.5 2 3.1',
  statements: 'M2 3h12v10H2zM4.8 6.2 6.8 8l-2 1.8M8.5 10h2.8',
  history: 'M2.2 8a5.8 5.8 0 1 0 1.7-4.1L2.2 5.6M2.2 2.5v3.1h3.1M8 5v3.2l2.2 1.3',
  nodes: 'M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.01M4.5 11.25h.01',
  database:
    'M3 4c0-1.1 2.2-2 5-2s5 .9 5 2-2.2 2-5 2-5-.9-5-2zM3 4v8c0 1.1 2.2 2 5 2s5-.9 5-2V4M3 8c0 1.1 2.2 2 5 2s5-.9 5-2',
  journal: 'M8 2 14 5 8 8 2 5zM2 8l6 3 6-3M2 11l6 3 6-3',
  endpoint: 'M6 2v3M10 2v3M4 5h8v2.5a4 4 0 0 1-8 0zM8 11.5V14',
  ok: `${ring}M5.4 8.2l1.8 1.8 3.4-3.7`,
  failed: `${ring}M5.9 5.9l4.2 4.2M10.1 5.9l-4.2 4.2`,
  stopped: `${ring}M6.25 6.25h3.5v3.5h-3.5z`,
  paused: `${ring}M6.5 6v4M9.5 6v4`,
  info: `${ring}M8 7.5v3.3M8 5.2h.01`,
  clock: `${ring}M8 4.8V8l2.2 1.3`,
  busy: 'M14.25 8A6.25 6.25 0 1 1 8 1.75',
  warning: 'M8 2.2 14.4 13.3H1.6zM8 6.5v3M8 11.4h.01',
  lock: 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  leader: 'M8 2l1.8 3.9 4.2.5-3.1 2.9.8 4.2L8 11.4l-3.7 2.1.8-4.2L2 6.4l4.2-.5z',
  kill: 'M9 1.5 3.5 9h4L7 14.5 12.5 7h-4z',
  start: 'M4.5 2.8v10.4L13 8z',
  restart: 'M13.8 8a5.8 5.8 0 1 1-1.7-4.1l1.7 1.7M13.8 2.5v3.1h-3.1',
  undo: 'M5.5 3 2.5 6l3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7',
  backup: 'M2 3h12v3H2zM3 6v7h10V6M6.5 8.8h3',
  add: 'M8 3v10M3 8h10',
  close: 'M4 4l8 8M12 4l-8 8',
  check: 'M3.5 8.5l3 3 6-7',
  copy: 'M5.5 5.5h8v8h-8zM10.5 3.5v-1h-8v8h1',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM10.4 10.4l3.3 3.3',
  advice: 'M6 11.5c0-1.8-2-2.6-2-5.3a4 4 0 0 1 8 0c0 2.7-2 3.5-2 5.3zM6.5 14h3',
  up: 'M8 13V3M4.5 6.5 8 3l3.5 3.5',
  down: 'M8 3v10M4.5 9.5 8 13l3.5-3.5',
  right: 'M3 8h10M9.5 4.5 13 8l-3.5 3.5',
  next: 'M6 3.5 10.5 8 6 12.5',
  previous: 'M10 3.5 5.5 8l4.5 4.5',
  sun: 'M8 5.2a2.8 2.8 0 1 0 0 5.6 2.8 2.8 0 0 0 0-5.6zM8 1.5v1.2M8 13.3v1.2M1.5 8h1.2M13.3 8h1.2M3.4 3.4l.85.85M11.75 11.75l.85.85M3.4 12.6l.85-.85M11.75 4.25l.85-.85',
  moon: 'M13.5 9.5A5.8 5.8 0 0 1 6.5 2.5a5.8 5.8 0 1 0 7 7z',
  logout: 'M6.5 2.5h-4v11h4M6.5 8H14M11 5l3 3-3 3',
} as const

export type IconName = keyof typeof paths

export const Icon = ({ name }: { readonly name: IconName }): VNode => (
  <svg class={`icon icon-${name}`} viewBox="0 0 16 16" aria-hidden="true">
    <path d={paths[name]} />
  </svg>
)
