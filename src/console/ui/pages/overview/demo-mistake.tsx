/**
 * The part of the demo that makes a mistake, and shows whether the audit still finds it.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { DemoFigures } from '../../../api.ts'
import { onSingleClick } from '../../components/basics.tsx'
import { ErrorNotice } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { command, isAdmin } from '../../data/client.ts'
import { useTask } from '../../data/hooks.ts'
import { plural } from '../../format.ts'

export function DemoMistake({ audit }: Pick<DemoFigures, 'audit'>): VNode {
  const { isBusy, error, run } = useTask<unknown>()
  const wrong = audit?.wrongEmails ?? 0
  const isDisabled = isBusy || wrong > 0 || !isAdmin()
  return (
    <footer class={wrong > 0 ? 'tone-bad' : undefined}>
      <Icon name={wrong > 0 ? 'failed' : 'undo'} />
      {wrong > 0 ? (
        <p role="status">
          <strong>The audit found {plural(wrong, 'account')} with a wrong email address.</strong>{' '}
          <a href="#/time-travel">Find the UPDATE and undo it</a>. All later transfers are kept.
        </p>
      ) : (
        <p role="status">
          {audit !== null && <strong>All email addresses are correct.</strong>} Overwrite them by mistake, and undo that
          while the transfers continue.
        </p>
      )}
      <button
        type="button"
        class="button small risky"
        aria-disabled={isDisabled}
        onClick={onSingleClick(() => isDisabled || run(() => command('demo/mistake', {})))}
      >
        {isBusy && <Icon name="busy" />}
        Run a wrong UPDATE
      </button>
      <ErrorNotice error={error} />
    </footer>
  )
}
