/**
 * The entry point of the console's browser application. It shows the login page until the browser has a session.
 *
 * @module
 */
import { render, type VNode } from 'preact'
import { useEffect } from 'preact/hooks'
import { command, query, session } from './data/client.ts'
import { useTask } from './data/hooks.ts'
import { LoginPage } from './pages/login.tsx'
import { linkToken } from './router.ts'
import { Shell } from './shell.tsx'

/** Logs in with a one-time link's token, if there is one, or finds out whether the browser is already logged in. */
async function openSession(token: string | undefined): Promise<void> {
  try {
    if (token !== undefined) session.value = await command('login', { token })
  } finally {
    // A link that was already used is harmless if the browser still has its session.
    if (session.peek() === undefined) session.value = await query('session', {})
  }
}

function App(): VNode | null {
  const opening = useTask<void>()
  const token = linkToken.value
  useEffect(() => opening.run(() => openSession(token)), [token])
  const isLoggedIn = Boolean(session.value?.user)
  useEffect(() => void (isLoggedIn && opening.reset()), [isLoggedIn, opening.error])
  if (isLoggedIn) return <Shell />
  return session.value === undefined && opening.error === undefined ? null : <LoginPage openingError={opening.error} />
}

const root = document.getElementById('app')
if (root !== null) render(<App />, root)
