/**
 * Calling the hooks of a list of features.
 *
 * @module
 */
import { assert } from '../../core/errors.ts'

/** For each hook, its implementations in the order of the features. */
export type HookLists<Hooks> = { readonly [Name in keyof Hooks]-?: NonNullable<Hooks[Name]>[] }

/**
 * Groups the hooks by name, so that a call site visits only the features that implement its hook.
 * @param lists an empty list for each hook, which this function fills
 */
export function groupHooks<Hooks extends object>(
  features: readonly Hooks[],
  lists: NoInfer<HookLists<Hooks>>,
): HookLists<Hooks> {
  for (const name of Object.keys(lists) as (keyof Hooks)[]) {
    for (const { [name]: hook } of features) if (hook != null) lists[name].push(hook)
  }
  return lists
}

/** Returns the implementation of a hook whose results cannot be combined. @throws if several features implement it */
export function soleHook<Hooks, Name extends keyof Hooks & string>(
  features: readonly Hooks[],
  name: Name,
): Hooks[Name] | undefined {
  const [first, second] = features.filter((feature) => feature[name] !== undefined)
  assert(second === undefined, `only one feature implements ${name}`)
  return first?.[name]
}

/** Calls the hooks in order, and returns the first result that is neither undefined nor false. */
export function firstResult<A, B, Result>(
  hooks: readonly ((a: A, b: B) => Result | undefined | false)[],
  a: A,
  b?: B,
): Result | undefined {
  for (const hook of hooks) {
    const result = hook(a, b as B)
    if (result !== undefined && result !== false) return result
  }
  return undefined
}
