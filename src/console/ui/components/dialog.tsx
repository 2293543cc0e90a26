/**
 * Modal dialogs. The browser keeps the focus inside an open dialog, and closes it on Escape.
 *
 * @module
 */
import type { ComponentChildren, VNode } from 'preact'
import { useId, useLayoutEffect, useRef } from 'preact/hooks'
import { toApiError } from '../data/client.ts'
import { useTask } from '../data/hooks.ts'
import { focusHeading } from '../router.ts'
import { onSingleClick } from './basics.tsx'
import { ErrorNotice, showToast } from './feedback.tsx'
import { Icon } from './icon.tsx'

interface DialogProps {
  readonly title: string
  readonly onClose: () => void
  readonly children: ComponentChildren
  readonly isWide?: boolean
  /** The label of the button that closes the dialog. That button gets the initial focus, so Enter is always harmless. */
  readonly closeLabel?: string
  readonly actions?: ComponentChildren
  /** If true, the user cannot close the dialog. */
  readonly isBusy?: boolean
}

export function Dialog({
  title,
  onClose,
  children,
  isWide,
  closeLabel = 'Close',
  actions,
  isBusy = false,
}: DialogProps): VNode {
  const dialog = useRef<HTMLDialogElement>(null)
  const titleId = useId()
  useLayoutEffect(() => {
    const [element, opener] = [dialog.current, document.activeElement]
    element?.showModal()
    return () => {
      element?.close()
      // The dialog's action may have removed the button that opened it.
      if (opener instanceof HTMLElement && opener.isConnected) opener.focus()
      else focusHeading()
    }
  }, [])
  return (
    <dialog
      ref={dialog}
      class={isWide === true ? 'dialog wide' : 'dialog'}
      aria-labelledby={titleId}
      onCancel={(event) => isBusy && event.preventDefault()}
      onClose={onClose}
    >
      <div class="stack">
        <h2 id={titleId}>{title}</h2>
        {children}
      </div>
      <footer>
        <button type="button" class="button" autofocus disabled={isBusy} onClick={onClose}>
          {closeLabel}
        </button>
        {actions}
      </footer>
    </dialog>
  )
}

interface ConfirmProps extends Pick<DialogProps, 'title' | 'onClose' | 'children' | 'isWide'> {
  readonly confirmLabel: string
  readonly isDestructive?: boolean
  /** If true, the user cannot confirm. */
  readonly isDisabled?: boolean
  /** If it rejects, the dialog stays open and shows the error. */
  readonly onConfirm: () => Promise<void>
}

/** Asks before an action, and stays open until the server has responded. */
export function Confirm({
  title,
  onClose,
  children,
  confirmLabel,
  isDestructive,
  isDisabled = false,
  isWide = false,
  onConfirm,
}: ConfirmProps): VNode {
  const { isBusy, error, run } = useTask<void>()
  const isOpen = useRef(true)
  useLayoutEffect(() => () => void (isOpen.current = false), [])
  // In a long dialog, the error would otherwise appear outside the visible part.
  useLayoutEffect(() => {
    if (error !== undefined) document.querySelector('dialog [role=alert]')?.scrollIntoView({ block: 'center' })
  }, [error])
  // A second Escape or a navigation closes even a busy dialog. A failure must still reach the user.
  const act = (): Promise<void> =>
    onConfirm().then(
      () => (isOpen.current ? onClose() : undefined),
      (thrown: unknown) => {
        if (isOpen.current) throw thrown
        showToast('bad', `${confirmLabel} failed: ${toApiError(thrown).message}`)
      },
    )
  const confirm = (
    <button
      type="button"
      class={isDestructive === true ? 'button danger' : 'button primary'}
      aria-disabled={isBusy || isDisabled}
      onClick={onSingleClick(() => isBusy || isDisabled || run(act))}
    >
      {isBusy && <Icon name="busy" />}
      {confirmLabel}
    </button>
  )
  return (
    <Dialog title={title} onClose={onClose} closeLabel="Go back" actions={confirm} isBusy={isBusy} isWide={isWide}>
      {children}
      <ErrorNotice error={error} />
    </Dialog>
  )
}
