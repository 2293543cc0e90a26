/**
 * The cluster-wide PID registry for one database on this node. A session that has read its PID gets a replicated row,
 * which shows all nodes that it is alive (schema.sql).
 *
 * Contract
 * 1. A session that has read its PID is listed in `pg_stat_activity` on every node before any data that contains the
 *    PID is visible there. It stays listed for as long as it lives.
 * 2. A node with registered sessions writes a heartbeat every second. If the heartbeats stop, any other node deletes
 *    its rows. If the node is in fact alive, those sessions are terminated and cannot commit after the deletion,
 *    because their records depend on a key that the deletion changes.
 * 3. A pool takes a session's row to another backend like its advisory locks (ADR 119): it parks the row on any node, and resumes it on
 *    the new backend. The secret IDs of the previous connections authorize both steps. If the row is gone, the session ends.
 *
 * Failure cases: if a connection is lost, the agent exits and its sessions end. The next agent releases their rows on
 * startup.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import {
  choicesMax,
  createUpcallTracker,
  heartbeatMs,
  parseUpcallNotice,
  watchLeases,
  type Condition,
  type KeptId,
  type LeaseServices,
  type ProcessIds,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallSource,
} from '../../feature-api.ts'
import { beatSql, parkSql, pidLeases, pidRegistryTable, releaseSql, resumeSql, writeSql } from './rows.ts'

/** The delay for batching the deletions of ended sessions, in ms. */
const endedMs = 100

const upcallTypes: ReadonlySet<string> = new Set(['process', 'park-pids', 'resume-pid'])

export interface PidRegistryOptions extends LeaseServices {
  readonly pids: ProcessIds
  /** Returns false while a node of the previous release may run. It knows no session under another PID than its backend's. */
  readonly mayMove: () => boolean
  /** Called when a session has got another PID than its backend's. */
  readonly onForeignPid: () => void
  readonly onTaken: () => void
}

interface Holder extends Pick<UpcallSource, 'end' | 'connection' | 'isInterrupted'> {
  readonly backend: number
  /** Set while the session has a row. */
  pid?: number | undefined
  isMovable: boolean
  /** The number of PIDs that it has found in use. */
  skipped: number
  /** The previous connections from which it has resumed a session. */
  resumedFrom?: string
  isClosed: boolean
}

/** A request that waits for the next round. */
interface Waiter {
  readonly holder: Holder
  /** The previous connections, separated by commas. Undefined for a first registration. */
  readonly from: string | undefined
  readonly resolve: (isRegistered: boolean) => void
}

const takenForDead = (): AllwriteError =>
  new AllwriteError('unavailable', 'terminating connection because other nodes presumed its process dead', {
    sqlState: '57P01',
    detail: 'This node was unresponsive for too long, so the other nodes removed its sessions from pg_stat_activity.',
    hint: 'The transaction was rolled back. Reconnect and retry it.',
  })

export class PidRegistry {
  readonly #options: PidRegistryOptions
  /** The registered sessions, by PID. */
  readonly #holders = new Map<number, Holder>()
  readonly #waiters: Waiter[] = []
  readonly #ended = new Map<number, Holder>()
  #closed = false
  #writing = false
  #stopBeating: (() => void) | undefined
  #stopWaiting: (() => void) | undefined
  readonly #stopWatching: () => void

  constructor(options: PidRegistryOptions) {
    this.#options = options
    this.#stopWatching = watchLeases(options, pidLeases, this.#lost)
    options.fenceOf(options.node).onChange(() => {
      options.onTaken()
      for (const { end } of this.#holders.values()) end()
      this.#holders.clear()
    })
  }

  /** Creates the upcall handler for a session, which is ended if other nodes presume it dead. */
  enter({ pid: backend, end, connection, isInterrupted }: UpcallSource): SessionUpcalls {
    const { open, node, fenceOf } = this.#options
    const holder: Holder = { backend, end, connection, isInterrupted, isMovable: false, skipped: 0, isClosed: false }
    const tracker = createUpcallTracker({ open, onLost: this.#lost, onOver: () => undefined })
    let conditions: readonly Condition[] = []
    const ask = async (asked: UpcallRequest): Promise<void> => {
      const upcall = await tracker.begin(asked)
      if (upcall === undefined) return
      if (asked.about === 'process' && holder.pid !== undefined) return upcall.answer(holder.isMovable)
      upcall.deferResponse()
      upcall.answer(await this.#execute(holder, asked))
    }
    return {
      handleNotice: (notice) => {
        const upcall = parseUpcallNotice(notice)
        if (upcall?.kind !== 'ask' || !upcallTypes.has(upcall.asked.about)) return false
        if (conditions.length === 0 && upcall.asked.about !== 'park-pids') {
          const fence = fenceOf(node)
          const since = fence.at
          const refusal = (): AllwriteError | undefined => (fence.at === since ? undefined : takenForDead())
          conditions = [{ keys: fence.reads, names: pidRegistryTable, refusal }]
        }
        ask(upcall.asked).catch(this.#lost)
        return true
      },
      idle: tracker.end,
      closed: () => {
        tracker.end()
        holder.isClosed = true
        this.#release(holder)
      },
      get conditions() {
        return conditions
      },
    }
  }

  /** Releases the rows that this node's earlier incarnations left. */
  async releaseStaleRows(): Promise<void> {
    await this.#run(releaseSql, [this.#options.node, null])
  }

  close(): void {
    this.#closed = true
    this.#stopBeating?.()
    this.#stopWatching()
    this.#stopWaiting?.()
  }

  readonly #lost = (error: unknown): void => {
    if (!this.#closed) this.#options.onLost(AllwriteError.from(error, 'postgres'))
  }

  async #run(sql: string, values: readonly unknown[]): Promise<readonly Readonly<Record<string, unknown>>[]> {
    return (await this.#options.open()).internal.run(sql, values)
  }

  /** Returns the response to an upcall (schema.sql). */
  async #execute(holder: Holder, { about, words }: UpcallRequest): Promise<boolean> {
    if (about === 'park-pids') {
      const connectionsOf = (isKept: boolean): string[] =>
        words
          .flatMap((word) => (word.endsWith('=') === isKept ? [] : (word.split('=')[0] ?? '').split(',')))
          .filter(Boolean)
      await this.#run(parkSql, [connectionsOf(true), connectionsOf(false)])
      return true
    }
    if (about === 'resume-pid') return holder.connection !== undefined && this.#wait(holder, words.join())
    while (!(await this.#wait(holder, undefined)) && !holder.isClosed) {
      if (++holder.skipped < choicesMax) continue
      holder.end()
      break
    }
    return holder.isMovable
  }

  #wait(holder: Holder, from: string | undefined): Promise<boolean> {
    return new Promise((resolve) => {
      this.#waiters.push({ holder, from, resolve })
      this.#write()
    })
  }

  #signalOf({ connection = '', backend }: Holder): string {
    return `${connection} ${backend + this.#options.pids.offset}`
  }

  #keep(holder: Holder, id: KeptId): void {
    this.#release(holder)
    holder.pid = id.pid
    this.#holders.set(id.pid, holder)
    this.#ended.delete(id.pid)
    if (holder.isClosed) this.#release(holder)
    else this.#options.pids.keep(holder.backend, id)
  }

  #release(holder: Holder): void {
    const { pid, backend } = holder
    if (pid === undefined) return
    holder.pid = undefined
    this.#options.pids.release(backend)
    // The session may have resumed on another backend of this node.
    if (this.#holders.get(pid) !== holder) return
    this.#holders.delete(pid)
    this.#ended.set(pid, holder)
    this.#writeLater()
  }

  /** Registers new sessions, and deletes the rows of those that have ended. */
  async #register(holders: readonly Holder[]): Promise<void> {
    const { node, pids, mayMove } = this.#options
    const wanted = new Map(holders.map((holder) => [pids.clusterPid(holder.backend, holder.skipped), holder]))
    const ended = [...this.#ended].filter(([pid]) => !wanted.has(pid))
    const pidsOf = (mayResume: boolean): number[] =>
      ended.flatMap(([pid, holder]) => ((holder.isMovable && holder.isInterrupted()) === mayResume ? pid : []))
    const [interrupted, gone] = [pidsOf(true), pidsOf(false)]
    this.#ended.clear()
    if (interrupted.length > 0) await this.#run(releaseSql, [node, interrupted])
    if (wanted.size + gone.length === 0) return
    const hasSignal = mayMove()
    const backends = Array.from(wanted.values(), ({ backend }) => backend)
    const signals = Array.from(wanted.values(), (holder) => (hasSignal ? this.#signalOf(holder) : null))
    for (const row of await this.#run(writeSql, [node, gone, [...wanted.keys()], backends, signals])) {
      const pid = Number(row['pid'])
      const holder = wanted.get(pid)!
      holder.isMovable = hasSignal && holder.connection !== undefined
      this.#keep(holder, { pid })
    }
  }

  async #resume(waiters: readonly Waiter[]): Promise<void> {
    if (waiters.length === 0) return
    const bySignal = new Map(waiters.map((waiter) => [this.#signalOf(waiter.holder), waiter]))
    const pairs = [...bySignal].flatMap(([signal, { from = '' }]) =>
      from.split(',').flatMap((connection) => (connection === '' ? [] : { connection, signal })),
    )
    const values = [this.#options.node, pairs.map(({ connection }) => connection), pairs.map(({ signal }) => signal)]
    for (const row of await this.#run(resumeSql, values)) {
      const { holder, from = '' } = bySignal.get(String(row['signal']))!
      holder.isMovable = true
      holder.resumedFrom = from
      this.#keep(holder, { pid: Number(row['pid']), startedAt: String(row['started']) })
    }
  }

  /** A request that a cancel has interrupted may already have succeeded. */
  async #round(): Promise<void> {
    const waiters = this.#waiters.splice(0)
    const isDone = ({ holder, from }: Waiter): boolean =>
      holder.pid !== undefined && (from === undefined || from === holder.resumedFrom)
    const open = waiters.filter((waiter) => !isDone(waiter) && !waiter.holder.isClosed)
    await this.#register(open.flatMap(({ holder, from }) => (from === undefined ? holder : [])))
    await this.#resume(open.filter(({ from }) => from !== undefined))
    const { pids, onForeignPid, after } = this.#options
    if (open.some(({ holder: { pid, backend } }) => pid !== undefined && pid !== backend + pids.offset)) onForeignPid()
    for (const waiter of waiters) waiter.resolve(isDone(waiter))
    if (this.#holders.size > 0) this.#stopBeating ??= after(0, () => void this.#beat().catch(this.#lost))
  }

  async #beat(): Promise<void> {
    if (this.#closed || this.#holders.size === 0) {
      this.#stopBeating = undefined
      return
    }
    await this.#run(beatSql, [this.#options.node])
    this.#stopBeating = this.#options.after(heartbeatMs, () => void this.#beat().catch(this.#lost))
  }

  #write(): void {
    this.#stopWaiting?.()
    this.#stopWaiting = undefined
    if (this.#writing || this.#closed) return
    this.#writing = true
    this.#round().then(() => {
      this.#writing = false
      if (this.#waiters.length > 0) this.#write()
      else if (this.#ended.size > 0) this.#writeLater()
    }, this.#lost)
  }

  #writeLater(): void {
    if (!this.#closed) this.#stopWaiting ??= this.#options.after(endedMs, () => this.#write())
  }
}
