/**
 * The login page. It asks for a password only if the server accepts one on this connection.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useEffect, useRef } from 'preact/hooks'
import type { ApiError } from '../../api.ts'
import { Command, Notice } from '../components/basics.tsx'
import { Brand } from '../components/brand.tsx'
import { ErrorNotice } from '../components/feedback.tsx'
import { Icon } from '../components/icon.tsx'
import { Field } from '../components/inputs.tsx'
import { command, session } from '../data/client.ts'
import { useTask } from '../data/hooks.ts'

/** @param openingError why the one-time link, or the first request to the server, has failed */
export function LoginPage({ openingError }: { readonly openingError: ApiError | undefined }): VNode {
  const { isBusy, error, run } = useTask<void>()
  const roleInput = useRef<HTMLInputElement>(null)
  const acceptsPasswords = session.value?.acceptsPasswords
  useEffect(() => {
    document.title = 'Log in · Allwrite'
    roleInput.current?.focus()
  }, [])
  const logIn = (form: HTMLFormElement): void => {
    const values = new FormData(form)
    const text = (name: string): string => values.get(name) as string
    run(async () => {
      session.value = await command('login', {
        user: text('user'),
        password: text('password'),
        database: text('database'),
      })
    })
  }
  return (
    <main class="login">
      <Brand />
      <form
        class="card stack"
        onSubmit={(event) => {
          event.preventDefault()
          if (!isBusy) logIn(event.currentTarget)
        }}
      >
        <div>
          <h1>Log in to the console</h1>
          <p class="muted">
            Use a superuser or a member of <code>pg_monitor</code>.
          </p>
        </div>
        <ErrorNotice error={error ?? (isBusy ? undefined : openingError)} />
        {acceptsPasswords === false && (
          <Notice tone="warn" icon="lock" title="This connection is not encrypted">
            <p>
              Passwords are accepted only over HTTPS or from the same machine. Start the cluster with a TLS certificate,
              or use a one-time link.
            </p>
          </Notice>
        )}
        {acceptsPasswords === true && (
          <>
            <Field label="Role">
              <input
                ref={roleInput}
                name="user"
                required
                autocomplete="username"
                autocapitalize="none"
                spellcheck={false}
              />
            </Field>
            <Field label="Password">
              <input name="password" type="password" autocomplete="current-password" />
            </Field>
            <Field label="Database">
              <input name="database" required defaultValue="postgres" autocapitalize="none" spellcheck={false} />
            </Field>
            <button type="submit" class="button primary" aria-disabled={isBusy}>
              {isBusy && <Icon name="busy" />}
              Log in
            </button>
          </>
        )}
      </form>
      <footer class="stack">
        <p>To get a one-time link, run this on the cluster’s machine:</p>
        <Command text="allwrite console" />
      </footer>
    </main>
  )
}
