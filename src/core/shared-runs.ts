/**
 * Limits the work that concurrent readers cause, without giving any of them a result from before its request.
 *
 * @module
 */

/**
 * Returns a function that runs at most one task per key at a time. Calls that arrive during a run share the next run, so tasks with the same key must
 * be interchangeable.
 */
export const createSharedRuns = <Result>(): ((key: string, task: () => Promise<Result>) => Promise<Result>) => {
  const active = new Map<string, { readonly finished: Promise<void>; next?: Promise<Result> }>()
  const run = (key: string, task: () => Promise<Result>): Promise<Result> => {
    const result = task()
    const finish = (): void => {
      if (active.get(key)?.next === undefined) active.delete(key)
    }
    active.set(key, { finished: result.then(finish, finish) })
    return result
  }
  return (key, task) => {
    const current = active.get(key)
    if (current === undefined) return run(key, task)
    return (current.next ??= current.finished.then(() => run(key, task)))
  }
}
