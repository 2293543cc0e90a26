/**
 * Executes the queued changes of the RDS API, one at a time and in order. A change stays in the queue until its outcome
 * is stored, so the next supervisor executes it again if this one stops first.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { takeSnapshot } from './backups.ts'
import { ownMachine, type RdsHost } from './host.ts'
import { errorText } from './protocol/errors.ts'
import { callSql } from './sql.ts'
import { emptyState, type Change, type RdsState } from '../model/rds-state.ts'

/** The polling interval while another operation is running or the registry is unavailable, in ms. */
const retryMs = 250

interface Execution {
  readonly host: RdsHost
  readonly target: string
  readonly signal: AbortSignal
  readonly onProgress: (text: string) => void
}

type Edit = (draft: RdsState) => void

interface Executor {
  /** May return an edit that records the outcome. */
  readonly run: (execution: Execution) => Promise<Edit | void>
  readonly recordFailure?: (draft: RdsState, target: string) => void
}

/** Returns a function that executes this machine's changes until there are none. */
export function createQueue(host: RdsHost, signal: AbortSignal): () => Promise<void> {
  const { machines, commands } = host
  const isUp = (): boolean => !signal.aborted && commands.status().state === 'up'

  const next = (): Change | undefined => {
    const [change] = stateOf(host).changes
    const numbers = [ownMachine(host), ...machines.others.map(({ entry }) => entry.machine)]
    // The lowest-numbered machine takes over the changes of a removed machine.
    const executor = change && numbers.includes(change.machine) ? change.machine : Math.min(...numbers)
    return executor === ownMachine(host) ? change : undefined
  }

  const execute = async ({ kind, target, id }: Change): Promise<void> => {
    const onProgress = (text: string): void => host.log(`RDS API: ${kind} ${target}: ${text}`)
    const { run, recordFailure } = executors[kind]
    let outcome: Edit | void
    try {
      outcome = await run({ host, target, signal, onProgress })
    } catch (thrown) {
      if (!isUp()) return
      onProgress(`failed: ${errorText(thrown)}`)
      outcome = (draft) => recordFailure?.(draft, target)
    }
    const finish: Edit = (draft) => {
      if (draft.changes.some((change) => change.id === id)) outcome?.(draft)
      draft.changes = draft.changes.filter((change) => change.id !== id)
    }
    const isStored = (): Promise<boolean> =>
      machines.rds.change(finish).then(
        () => true,
        () => false,
      )
    while (!signal.aborted && !(await isStored())) await delay(retryMs)
  }

  let isRunning = false
  return async () => {
    if (isRunning) return
    isRunning = true
    try {
      for (let change = next(); change !== undefined && isUp(); change = next())
        await (host.operations.isBusy ? delay(retryMs) : execute(change))
    } finally {
      isRunning = false
    }
  }
}

const stateOf = ({ machines }: RdsHost): RdsState => machines.rds.stored ?? emptyState()

/** Sets fields of the record with this identifier, if it exists. */
function update<Item extends { readonly id: string }>(items: Item[], id: string, fields: Partial<Item>): void {
  Object.assign(items.find((item) => item.id === id) ?? {}, fields)
}

/** Returns the number of the instance's node, if that node is a member. */
function memberOf({ host, target }: Execution): number | undefined {
  const node = stateOf(host).instances.find(({ id }) => id === target)?.node
  return host.view().nodes.find(({ id }) => id === node)?.id
}

/** Runs a command for all nodes at once. If one fails, it still waits for the others. */
async function onAllNodes(host: RdsHost, command: (node: number) => Promise<void>): Promise<void> {
  const results = await Promise.allSettled(host.view().nodes.map(({ id }) => command(id)))
  for (const result of results) if (result.status === 'rejected') throw result.reason
}

async function createInstance(execution: Execution): Promise<void> {
  const { host, target, onProgress } = execution
  const added = memberOf(execution)
  // An earlier supervisor has added the node. The instance's status follows the node's state from here on.
  if (added !== undefined) return host.commands.startNode(added, onProgress)
  await host.operations.add(1, onProgress, (node) =>
    host.machines.rds.change((draft) => {
      // A failed attempt may have recorded the same number without using it.
      for (const other of draft.instances) if (other.node === node) delete other.node
      update(draft.instances, target, { node })
    }),
  )
}

async function backtrack({ host, target, signal, onProgress }: Execution): Promise<Edit> {
  const record = stateOf(host).backtracks.find(({ id }) => id === target)
  // If the first attempt committed, a second one would undo the transactions that have committed since.
  if (record?.status !== 'pending')
    throw new AllwriteError('cancelled', 'the backtrack was interrupted', {
      hint: 'Some databases may have been backtracked. Check them with "allwrite backtrack --to".',
    })
  const time = new Date(record.toMs).toISOString()
  const databases = await callSql<readonly string[]>(host, { do: 'listDatabases' }, signal)
  const inEachDatabase = async (step: 'checkBacktrack' | 'backtrack', done: string): Promise<void> => {
    for (const database of databases) {
      await callSql(host, { do: step, target: time }, signal, database).catch((thrown: unknown) => {
        throw new AllwriteError('postgres', `database "${database}": ${errorText(thrown)}`)
      })
      onProgress(`${done} database "${database}"`)
    }
  }
  await inEachDatabase('checkBacktrack', 'checked')
  const fromMs = Date.now()
  await host.machines.rds.change((draft) => update(draft.backtracks, target, { status: 'applying', fromMs }))
  await inEachDatabase('backtrack', 'backtracked')
  return (draft) => update(draft.backtracks, target, { status: 'completed' })
}

const executors: Readonly<Record<Change['kind'], Executor>> = {
  createInstance: {
    run: createInstance,
    recordFailure(draft, target) {
      update(draft.instances, target, { hasFailed: true })
    },
  },
  deleteInstance: {
    async run(execution) {
      const node = memberOf(execution)
      if (node !== undefined) await execution.host.commands.removeNode(node, execution.onProgress)
      return (draft) => {
        // `node` is undefined if an earlier supervisor has removed it.
        const removed = draft.instances.find(({ id }) => id === execution.target)
        draft.instances = draft.instances.filter((record) => record !== removed)
        for (const endpoint of draft.endpoints) {
          endpoint.members = endpoint.members.filter((member) => member !== removed?.node)
          endpoint.excluded = endpoint.excluded.filter((member) => member !== removed?.node)
        }
      }
    },
  },
  rebootInstance: {
    async run(execution) {
      const node = memberOf(execution)
      if (node !== undefined) await execution.host.commands.restartNodes([node], undefined, execution.onProgress)
    },
  },
  rebootCluster: { run: ({ host, onProgress }) => host.commands.restartNodes(undefined, undefined, onProgress) },
  stopCluster: { run: ({ host, onProgress }) => onAllNodes(host, (node) => host.commands.stopNode(node, onProgress)) },
  startCluster: {
    run: ({ host, onProgress }) => onAllNodes(host, (node) => host.commands.startNode(node, onProgress)),
  },
  backtrack: {
    run: backtrack,
    recordFailure: (draft, target) => update(draft.backtracks, target, { status: 'failed' }),
  },
  createSnapshot: {
    async run({ host, target, signal }) {
      const taken = await takeSnapshot(host, signal)
      return (draft) => update(draft.snapshots, target, taken)
    },
    recordFailure: (draft, target) => update(draft.snapshots, target, { hasFailed: true }),
  },
}
