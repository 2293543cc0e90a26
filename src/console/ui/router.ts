/**
 * Hash routing. The fragment never reaches the server, which keeps one-time tokens out of its logs.
 *
 * @module
 */
import { signal } from '@preact/signals'

/** The current path, such as `/sessions`. */
export const path = signal('/')

/** The token of a one-time link that has not been sent to the server yet. */
export const linkToken = signal<string | undefined>(undefined)

function readLocation(): void {
  const [wanted = '', search] = location.hash.slice(1).split('?')
  if (wanted === '/login') {
    linkToken.value = new URLSearchParams(search).get('token') ?? undefined
    history.replaceState(null, '', '#/')
  }
  path.value = wanted === '' || wanted === '/login' ? '/' : wanted
}

addEventListener('hashchange', readLocation)
readLocation()

/** Moves the keyboard focus to the start of the page's content. */
export const focusHeading = (): void => document.querySelector('h1')?.focus({ preventScroll: true })
