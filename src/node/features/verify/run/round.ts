/**
 * One round, as its coordinator sees it: all nodes take a snapshot at the same position, and execute tasks under it.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import type { NodeId, Position } from '../../../../core/ids.ts'
import { isFailure, leaseMs, type Failure, type JournalMessage, type Pace, type Task, type Tasks } from '../messages.ts'
import type { Members } from './members.ts'

/** A node is dropped if it has not reached the position, or its server has not responded, for this long, in ms. */
const stalledMsMax = 30_000
/** Once most nodes have finished a task, another node may take this many times as long, or `stalledMsMax` longer. */
const slownessMax = 4
/** The number of rounds in which a check is attempted, and the delay before the second, in ms. The delay doubles. */
export const roundsMax = 8
const firstRetryMs = 50

export interface RoundContext {
  readonly run: number
  readonly database: string
  readonly pace: Pace
  readonly members: Members
  /** Appends a message to the journal. */
  readonly append: (message: JournalMessage) => Promise<Position>
  /** Monotonic, ms. */
  readonly now: () => number
  readonly signal: AbortSignal
}

export type Results<Result> = ReadonlyMap<NodeId, Result | Failure>

export interface Round extends Disposable {
  readonly position: Position
  /**
   * Runs a task and returns the result of each node that has not been dropped.
   * @param options.nodes the default is all active nodes
   * @param options.onProgress receives the number of items that the slowest node has finished
   */
  run<Type extends keyof Tasks>(
    type: Type,
    request: Tasks[Type]['request'],
    options?: { readonly nodes?: readonly NodeId[]; readonly onProgress?: (done: number) => void },
  ): Promise<Results<Tasks[Type]['result']>>
}

/** @param attempt how many rounds have been attempted for the same check. The round is delayed accordingly. */
export const openRound = async (context: RoundContext, attempt = 0): Promise<Round> => {
  const { run, database, pace, members, now, signal } = context
  if (attempt > 0) await delay(firstRetryMs * 2 ** (attempt - 1), undefined, { signal })
  const round = randomUUID()
  const nodes = members.active
  const unopened = new Map<NodeId, Failure>()
  const renewal = setInterval(() => {
    for (const node of members.active) members.notify(node, 'renew', { round })
  }, leaseMs / 4)
  const close = (): void => {
    clearInterval(renewal)
    for (const node of nodes) members.notify(node, 'close', { round })
  }

  const open = async (node: NodeId): Promise<void> => {
    for (const deadlineMs = now() + stalledMsMax; now() < deadlineMs;) {
      const response = await members.ask(node, 'open', { run, round, database, pace })
      if (response !== undefined && isFailure(response)) unopened.set(node, response)
      if (response === undefined || !('isPending' in response)) return
    }
    members.drop(node, 'its server did not respond')
  }

  let tasks = 0
  const runTask: Round['run'] = async (type, request, { nodes: workers = members.active, onProgress } = {}) => {
    const number = ++tasks
    const begunMs = now()
    const results = new Map<NodeId, never>()
    const progress = new Map(workers.map((node) => [node, 0]))
    let deadlineMs = Infinity
    const work = async (node: NodeId): Promise<unknown> => {
      let task: { task?: Task } = { task: { type, ...request } as Task }
      for (let [pulse, pulseMs] = [0, now()]; ; task = {}) {
        const state = await members.ask(node, 'work', { round, number, ...task })
        if (state === undefined || 'result' in state) return state?.result
        if (state.pulse !== pulse) [pulse, pulseMs] = [state.pulse, now()]
        if (now() > Math.min(deadlineMs, pulseMs + stalledMsMax)) members.drop(node, 'it was too slow')
        progress.set(node, state.done)
        onProgress?.(Math.min(...progress.values()))
      }
    }
    let succeeded = 0
    await Promise.all(
      workers.map(async (node) => {
        const result = unopened.get(node) ?? (await work(node))
        progress.delete(node)
        if (result === undefined) return
        results.set(node, result as never)
        // A node that has failed early says nothing about how long the task takes.
        if ([result].flat().some((part) => isFailure(part as object))) return
        if (++succeeded > workers.length / 2)
          deadlineMs = Math.min(deadlineMs, now() + Math.max(stalledMsMax, (slownessMax - 1) * (now() - begunMs)))
      }),
    )
    return new Map([...results].toSorted(([one], [other]) => one - other))
  }

  try {
    await Promise.all(nodes.map(open))
    return { position: await context.append({ say: 'pause', id: round }), run: runTask, [Symbol.dispose]: close }
  } catch (error) {
    close()
    throw error
  }
}

/** Returns each node's result for one item of a task's list. */
export const resultsAt = <Item extends object>(results: Results<readonly Item[]>, index: number): Results<Item> =>
  new Map(
    [...results].map(([node, list]) => [node, isFailure(list) ? list : (list[index] ?? { failure: 'no result' })]),
  )

/** Separates the results from the failures. */
export const splitResults = <Result extends object>(results: Results<Result>) => {
  const [values, failures] = [new Map<NodeId, Exclude<Result, Failure>>(), new Map<NodeId, Failure>()]
  for (const [node, result] of results) {
    if (isFailure(result)) failures.set(node, result)
    else values.set(node, result as Exclude<Result, Failure>)
  }
  return { values, failures, canRetry: [...failures.values()].some(({ isPermanent }) => isPermanent !== true) }
}
