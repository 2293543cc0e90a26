/**
 * The latest events of the cluster, and a dialog with all that the server has kept.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterEvent, Severity } from '../../../api.ts'
import { Card, Empty, toneIcons, type Tone } from '../../components/basics.tsx'
import { Dialog } from '../../components/dialog.tsx'
import { Loaded } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { useQuery } from '../../data/hooks.ts'
import { formatTime } from '../../format.ts'

const severityTones: Readonly<Record<Severity, Tone>> = { info: 'neutral', warning: 'warn', critical: 'bad' }

const shownMax = 9

interface Props {
  readonly events: readonly ClusterEvent[]
}

const EventList = ({ events }: Props): VNode => (
  <ol class="events">
    {events.map(({ id, time, severity, text }) => (
      <li key={id} class={`tone-${severityTones[severity]}`}>
        <Icon name={toneIcons[severityTones[severity]]} />
        <span class="wrap">
          <span class="visually-hidden">{severity}: </span>
          {text}
        </span>
        <time class="faint nowrap">{formatTime(time)}</time>
      </li>
    ))}
  </ol>
)

function AllEvents({ onClose }: { readonly onClose: () => void }): VNode {
  return (
    <Dialog title="All events" isWide onClose={onClose}>
      <Loaded from={useQuery('events', {})}>{({ events }) => <EventList events={events} />}</Loaded>
    </Dialog>
  )
}

export function Events({ events }: Props): VNode {
  const [isOpen, setOpen] = useState(false)
  const showAll = events.length > shownMax && (
    <button type="button" class="button small" onClick={() => setOpen(true)}>
      Show all
    </button>
  )
  return (
    <Card title="Events" actions={showAll}>
      {events.length === 0 ? (
        <Empty icon="clock" title="No events yet">
          <p>Node failures, failovers, rebuilds and backups appear here.</p>
        </Empty>
      ) : (
        <EventList events={events.slice(0, shownMax)} />
      )}
      {isOpen && <AllEvents onClose={() => setOpen(false)} />}
    </Card>
  )
}
