/**
 * Shows the state of a node as an icon and the word that `allwrite status` uses.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { NodeInfo, NodeState } from '../../api.ts'
import { Badge, type Tone } from './basics.tsx'
import type { IconName } from './icon.tsx'

type Appearance = readonly [label: string, tone: Tone, icon: IconName]

const appearances: Readonly<Record<NodeState, Appearance>> = {
  serving: ['Serving', 'good', 'ok'],
  starting: ['Starting', 'warn', 'busy'],
  joining: ['Joining', 'warn', 'busy'],
  catching_up: ['Catching up', 'warn', 'busy'],
  stopping: ['Stopping', 'warn', 'busy'],
  down: ['Down', 'bad', 'failed'],
  silent: ['Silent', 'warn', 'warning'],
  hung: ['Hung', 'bad', 'failed'],
  isolated: ['Isolated', 'bad', 'failed'],
  inconsistent: ['Inconsistent', 'bad', 'failed'],
}

function appearanceOf({ state, stopped, draining, sessions }: NodeInfo): Appearance {
  if (stopped) return ['Stopped', 'bad', 'stopped']
  return state === 'serving' && draining
    ? [sessions > 0 ? 'Draining' : 'Drained', 'warn', 'paused']
    : appearances[state]
}

export const toneOf = (node: NodeInfo): Tone => appearanceOf(node)[1]

/** False if the node's lag, sessions and commit rate are not known. */
export const isReporting = ({ state }: NodeInfo): boolean => !['down', 'starting', 'hung'].includes(state)

export function NodeStateBadge({ node }: { readonly node: NodeInfo }): VNode {
  const [label, tone, icon] = appearanceOf(node)
  return (
    <Badge tone={tone} icon={icon}>
      {label}
    </Badge>
  )
}
