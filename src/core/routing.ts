/**
 * The settings that select where the cluster endpoint runs a session's transactions (ADR 88).
 *
 * @module
 */

export const routingName = 'allwrite.routing'

/** `balanced` spreads a session's reads over the nodes. By default, they run where its writes do. */
export const readsName = 'allwrite.reads'
export const readsValues: readonly string[] = ['write_node', 'balanced']

export type Routing =
  /** On the database's write node. */
  | { readonly by: 'database' }
  /** On a node that depends only on the key. */
  | { readonly by: 'key'; readonly key: string }
  /** On the session's node, unless it has lost a conflict recently (ADR 44). */
  | { readonly by: 'balanced' }

export const routingValues = ['database', 'key:VALUE', 'balanced'] as const

const byDatabase: Routing = { by: 'database' }
const balanced: Routing = { by: 'balanced' }

/** Returns undefined for an invalid value. */
export function parseRouting(value: string): Routing | undefined {
  if (value === 'database') return byDatabase
  if (value === 'balanced') return balanced
  const [, word = '', key] = /^\s*(\w+)(?::(.+)|\s*)$/s.exec(value) ?? []
  if (key !== undefined) return word.toLowerCase() === 'key' ? { by: 'key', key } : undefined
  return [byDatabase, balanced].find(({ by }) => by === word.toLowerCase())
}
