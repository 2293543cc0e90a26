/**
 * The colour theme. It follows the operating system until the user chooses one, and the browser remembers the choice.
 *
 * @module
 */
import { computed, effect, signal } from '@preact/signals'

type Theme = 'light' | 'dark'

const storageKey = 'allwrite.theme'

function readChoice(): Theme | undefined {
  try {
    const stored = localStorage.getItem(storageKey)
    return stored === 'light' || stored === 'dark' ? stored : undefined
  } catch {
    return undefined // the browser blocks storage
  }
}

const darkQuery = matchMedia('(prefers-color-scheme: dark)')
const system = signal<Theme>(darkQuery.matches ? 'dark' : 'light')
darkQuery.addEventListener('change', ({ matches }) => (system.value = matches ? 'dark' : 'light'))
const choice = signal(readChoice())

export const theme = computed(() => choice.value ?? system.value)

effect(() => {
  document.documentElement.dataset['theme'] = theme.value
})

export function toggleTheme(): void {
  const next = theme.value === 'dark' ? 'light' : 'dark'
  choice.value = next === system.value ? undefined : next
  try {
    if (choice.value === undefined) localStorage.removeItem(storageKey)
    else localStorage.setItem(storageKey, next)
  } catch {
    // Without storage, the choice lasts until the page is reloaded.
  }
}

/** Returns the current value of a colour token as `rgb(…)`. A canvas cannot use CSS variables. */
export function resolveColor(token: string): string {
  const probe = document.body.appendChild(document.createElement('span'))
  probe.style.color = `var(--${token})`
  const { color } = getComputedStyle(probe)
  probe.remove()
  return color
}
