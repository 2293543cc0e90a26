/**
 * Small presentational components. A tone is always accompanied by text, so no state is shown by colour alone.
 *
 * @module
 */
import type { ComponentChildren, VNode } from 'preact'
import { useEffect, useId, useRef, useState } from 'preact/hooks'
import { Icon, type IconName } from './icon.tsx'

export type Tone = 'neutral' | 'accent' | 'good' | 'warn' | 'bad'

export const toneIcons: Readonly<Record<Tone, IconName>> = {
  neutral: 'info',
  accent: 'info',
  good: 'ok',
  warn: 'warning',
  bad: 'failed',
}

/** Returns a click handler that ignores the second click of a double click, which would repeat an action. */
export const onSingleClick =
  (act: () => unknown) =>
  ({ detail }: MouseEvent): void =>
    void (detail <= 1 && act())

interface Titled {
  readonly title: string
  readonly children?: ComponentChildren
}

export function PageHeader({ title, summary, children }: Titled & { readonly summary: ComponentChildren }): VNode {
  return (
    <header class="page-header">
      <div>
        <h1 tabIndex={-1}>{title}</h1>
        <p>{summary}</p>
      </div>
      <div class="toolbar">{children}</div>
    </header>
  )
}

interface CardProps extends Titled {
  readonly note?: ComponentChildren
  readonly actions?: ComponentChildren
}

export function Card({ title, note, actions, children }: CardProps): VNode {
  const id = useId()
  return (
    <section class="card" aria-labelledby={id}>
      <header class="card-header">
        <h2 id={id}>{title}</h2>
        {note !== undefined && <p>{note}</p>}
        {actions}
      </header>
      {children}
    </section>
  )
}

interface BadgeProps {
  readonly tone?: Tone
  readonly icon?: IconName
  readonly children: ComponentChildren
}

export const Badge = ({ tone = 'neutral', icon, children }: BadgeProps): VNode => (
  <span class={`badge tone-${tone}`}>
    {icon !== undefined && <Icon name={icon} />}
    {children}
  </span>
)

interface NoticeProps extends Titled {
  readonly tone: Tone
  readonly icon?: IconName
  readonly action?: ComponentChildren
}

export const Notice = ({ tone, icon = toneIcons[tone], title, action, children }: NoticeProps): VNode => (
  <div class={`notice tone-${tone}`} role={tone === 'bad' ? 'alert' : undefined}>
    <Icon name={icon} />
    <div>
      <strong>{title}</strong>
      {children}
    </div>
    {action}
  </div>
)

export const Empty = ({ icon, title, children }: Titled & { readonly icon: IconName }): VNode => (
  <div class="empty">
    <Icon name={icon} />
    <h3>{title}</h3>
    {children}
  </div>
)

export const Skeleton = (): VNode => (
  <div class="skeleton" role="status" aria-label="Loading">
    <i />
    <i />
    <i />
    <i />
  </div>
)

interface StatProps {
  readonly label: string
  readonly value: string
  readonly note: string
  readonly tone?: Tone | undefined
}

export const Stat = ({ label, value, note, tone }: StatProps): VNode => (
  <div class="stat" role="group" aria-label={label}>
    <dt>{label}</dt>
    <dd class="stat-value">{value}</dd>
    <dd class={tone === undefined ? 'stat-note' : `stat-note tone-${tone}`}>
      {tone !== undefined && <Icon name={toneIcons[tone]} />}
      {note}
    </dd>
  </div>
)

/** A bar that illustrates the number beside it. `share` is between 0 and 1. */
export const Meter = ({ share }: { readonly share: number }): VNode => (
  <span class="meter" aria-hidden="true">
    <i style={{ width: `${100 * share}%` }} />
  </span>
)

/** A shell command or a URL, with a button that copies it. */
export function Command({
  text,
  kind = 'command',
}: {
  readonly text: string
  readonly kind?: 'command' | 'URL'
}): VNode {
  const code = useRef<HTMLElement>(null)
  const [isCopied, setCopied] = useState(false)
  useEffect(() => {
    const timer = isCopied ? setTimeout(() => setCopied(false), 1500) : undefined
    return () => clearTimeout(timer)
  }, [isCopied])
  const copy = async (): Promise<void> => {
    try {
      await navigator.clipboard.writeText(text)
      setCopied(true)
    } catch {
      // The clipboard is available only over HTTPS and on loopback. Select the text, so that the user can copy it.
      if (code.current !== null) getSelection()?.selectAllChildren(code.current)
    }
  }
  return (
    <div class="command" data-kind={kind}>
      <code ref={code}>{text}</code>
      <button
        type="button"
        class="button square quiet"
        aria-label={isCopied ? 'Copied' : `Copy ${kind}`}
        onClick={() => void copy()}
      >
        <Icon name={isCopied ? 'check' : 'copy'} />
      </button>
    </div>
  )
}
