/**
 * Reports the outcome of requests: errors, the loading state of a query, and short-lived confirmations.
 *
 * @module
 */
import { signal } from '@preact/signals'
import type { ComponentChildren, VNode } from 'preact'
import type { ApiError } from '../../api.ts'
import type { Polled } from '../data/hooks.ts'
import { isDisconnected } from '../data/live.ts'
import { capitalize } from '../format.ts'
import { Notice, Skeleton, type Tone } from './basics.tsx'
import { Icon } from './icon.tsx'

interface ErrorProps {
  readonly error: ApiError | undefined
  readonly action?: ComponentChildren
}

export const ErrorNotice = ({ error, action }: ErrorProps): VNode | null =>
  error === undefined ? null : (
    <Notice tone="bad" title={capitalize(error.message)} action={action}>
      {error.detail !== undefined && <p>{error.detail}</p>}
      {error.hint !== undefined && <p>{error.hint}</p>}
    </Notice>
  )

interface LoadedProps<Data> {
  readonly from: Polled<Data>
  readonly children: (data: Data) => ComponentChildren
}

/** Renders the latest response of a query, below the error of a later request if one has failed. */
export function Loaded<Data>({ from: { data, error, reload }, children }: LoadedProps<Data>): VNode {
  const retry = (
    <button type="button" class="button small" onClick={reload}>
      Retry
    </button>
  )
  return (
    <>
      {/* The page frame already reports a lost connection. */}
      {(data === undefined || !isDisconnected.value) && <ErrorNotice error={error} action={retry} />}
      {data !== undefined && children(data)}
      {data === undefined && error === undefined && (
        <div class="card">
          <Skeleton />
        </div>
      )}
    </>
  )
}

interface Toast {
  readonly id: number
  readonly tone: Tone
  readonly text: string
}

const toastMs = 6_000
const toastsMax = 3
const toasts = signal<readonly Toast[]>([])
let lastToast = 0

const dismiss = (id: number): void => void (toasts.value = toasts.peek().filter((toast) => toast.id !== id))

/** Shows a message for a few seconds. An error stays until the user dismisses it. */
export function showToast(tone: Tone, text: string): void {
  const id = ++lastToast
  toasts.value = [...toasts.peek(), { id, tone, text }].slice(-toastsMax)
  if (tone !== 'bad') setTimeout(() => dismiss(id), toastMs)
}

export const Toasts = (): VNode => (
  <div class="toasts" role="status">
    {toasts.value.map(({ id, tone, text }) => (
      <Notice
        key={id}
        tone={tone}
        title={text}
        action={
          <button type="button" aria-label="Dismiss" onClick={() => dismiss(id)}>
            <Icon name="close" />
          </button>
        }
      />
    ))}
  </div>
)
