/** Builds the view of a serving node, for routing tests. */
import type { NodeView } from '../view.ts'

export const nodeView = (id: number, more: Partial<NodeView> = {}): NodeView => ({
  id,
  host: '127.0.0.1',
  port: id,
  state: 'serving',
  serving: true,
  alive: true,
  draining: false,
  lag: 0,
  sessions: 0,
  pooled: 0,
  far: false,
  pinnedSessions: 0,
  sessionsMax: 0,
  writes: [],
  ...more,
})
