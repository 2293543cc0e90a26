/**
 * The relay between etcd and this machine's store. It sends appends to etcd, and copies all entries from etcd into the
 * store. Agents read from the store as they would from a standalone journal.
 *
 * Contract
 * 1. An append is acknowledged when its entry appears in the store. By then a quorum of etcd members has it on disk.
 * 2. The store decides whether an append is new (admission.ts). The store is served only after it has every entry that
 *    was in etcd at the time of the claim, and no other process can append under that claim. It therefore knows all
 *    appends from this machine's nodes.
 * 3. The store validates every entry from etcd, with the same result on all machines. An entry that is not new gets no
 *    position. This happens if another machine has removed a node that is still appending, and when this machine
 *    rereads entries after a restart.
 *
 * Failures: if etcd is unreachable, appends wait. If etcd is full, they fail with `journal_full` and nothing is stored.
 * Any unexpected error calls `onFatal`. The process then exits, and the next one determines the state.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { NodeId } from '../../core/ids.ts'
import type { AppendId } from '../../core/writeset.ts'
import type { JournalTail } from '../contract.ts'
import type { CopyCheckpoint } from '../file/frames.ts'
import { validateAppend } from '../file/group.ts'
import type { AppendOutcome, Request } from '../file/group.ts'
import type { Log } from '../file/recover.ts'
import type { Appender, Store } from '../file/store.ts'
import { batchBytes } from './batch.ts'
import type { Item } from './batch.ts'
import type { ClaimResult } from './claim.ts'
import { EtcdLog, etcdFullError, partBytes } from './log.ts'
import { MachineHeartbeats } from './heartbeats.ts'
import type { Members } from './members.ts'
import { writeLocalState } from './local-state.ts'
import type { LocalState } from './local-state.ts'
import { SpaceMonitor } from './space.ts'
import { EtcdProblems } from './problems.ts'
import type { ProblemListener } from './problems.ts'
import { hungMsMax } from '../../liveness/silence.ts'
import { afterSilence } from '../../liveness/timers.ts'

export interface RelayOptions {
  readonly store: Store
  /** The store's directory. */
  readonly directory: string
  /** The number of the machine that holds the claim. */
  readonly machine: number
  readonly members: Members
  readonly log: Log
  /** Receives the current problem with etcd, or null once it is resolved. */
  readonly onTrouble: ProblemListener
  /** Called once on an unrecoverable error. The process should exit with a non-zero status. */
  readonly onFatal: (error: AllwriteError) => void
  /** The number of bytes that etcd may hold before its history is compacted. */
  readonly keptBytesMax?: number
}

/** The maximum interval between compactions, in ms, so that a nearly idle etcd also stays small. */
const keptMsMax = 600_000
/** If etcd holds much data, an idle machine records its progress this often, so that compaction can advance. In ms. */
const muchMsMax = 5_000
/** How often the claim's holder sends a heartbeat, syncs its store and checks whether its watch is lagging, in ms. */
const beatMs = 1_000
/**
 * The interval between background syncs of the store, in ms. If this machine loses power and the quorum is lost too,
 * newer entries are gone.
 */
const syncMs = 20
/**
 * The delay before sending a batch that was already waiting for the previous one, in ms. It is shorter than an etcd
 * transaction.
 */
const gatherMs = 3
/** The retry delay if the store is out of space, in ms. */
const fullMs = 500

/** A running relay, created by {@link openRelay}. */
export class Relay implements Appender, AsyncDisposable {
  readonly #options: RelayOptions
  readonly #store: Store
  readonly #etcd: EtcdLog
  readonly #closing = new AbortController()
  /** Callbacks to run when the store has new entries. */
  readonly #waiting = new Set<() => void>()
  #queue: Request[] = []
  #isSending = false
  #isSealed = false
  #memory: LocalState
  /** The point up to which the store has the log. */
  #place: CopyCheckpoint
  /** False while the store has no space for the entries in etcd. */
  #hasSpace = true
  readonly #space: SpaceMonitor
  readonly #troubles: EtcdProblems
  /**
   * The heartbeat loop. Shutdown awaits it, because it writes to the directory, which another process may own
   * afterwards.
   */
  #beating: Promise<void> = Promise.resolve()
  #syncing: Promise<void> = Promise.resolve()
  /**
   * True once the store has caught up with etcd, so that it has every entry that a node of this machine has ever read.
   */
  #hasStarted = false
  readonly #machines: MachineHeartbeats
  /** The revision to which this machine last compacted etcd. */
  #trimmed = 0
  #trimmedMs = performance.now()
  #notedMs = performance.now()

  constructor(options: RelayOptions, claim: ClaimResult) {
    this.#options = options
    this.#store = options.store
    this.#memory = claim.memory
    const { place } = claim.memory
    this.#place = { ...place, position: Math.max(place.position, claim.beginning.position) }
    this.#etcd = new EtcdLog(options.members, options.machine, claim.revision, this.#closing.signal)
    // The old leader may have vanished silently, along with the watch.
    options.members.onNewLeader = () => this.#etcd.restartWatch()
    this.#machines = new MachineHeartbeats(options.machine)
    this.#troubles = new EtcdProblems(options.log, options.onTrouble)
    this.#space = new SpaceMonitor(this.#troubles, options.keptBytesMax)
  }

  /** Resolves when the store has caught up with etcd. The relay then continues in the background. */
  async start(): Promise<void> {
    const { last } = this.#store.tail()
    // Send a heartbeat immediately, so that history which this machine has not read yet is not compacted.
    this.#beating = this.#guard(this.#beat())
    const { version } = await this.#etcd.end()
    const following = this.#follow()
    await Promise.race([following, this.#reached(version)])
    // etcd was restored to an earlier state.
    if (last > this.#place.position)
      throw damaged(`the journal in etcd ends at position ${this.#place.position}, but held ${last} before`)
    void this.#guard(following)
    this.#syncing = this.#guard(this.#sync())
    this.#hasStarted = true
  }

  get place(): CopyCheckpoint {
    return this.#place
  }

  get isSealed(): boolean {
    return this.#isSealed
  }

  append(id: AppendId, payload: Uint8Array, done: (outcome: AppendOutcome) => void): void {
    this.#queue.push({ id, payload, done })
    if (this.#isSending) return
    this.#isSending = true
    // Wait until after the poll phase, as the store does, so that the batch includes appends that other agents have
    // just sent.
    setImmediate(() => void this.#guard(this.#send()))
  }

  askTail(answer: (tail: JournalTail) => void): void {
    const ask = async (): Promise<void> => {
      const { version, isSealed } = await this.#etcd.tail()
      await this.#reached(version)
      // Another region may already have later entries, so the end of a sealed log is not the journal's tail.
      if (isSealed) this.#isSealed = true
      else answer(this.#store.tail())
    }
    void this.#guard(ask())
  }

  /** Sends the queued appends, one batch at a time, until the queue is empty. */
  async #send(): Promise<void> {
    while (this.#queue.length > 0) {
      const batch = this.#cut()
      if (batch.length === 0) continue
      const error = this.#full() ?? (await this.#refusalOf(batch))
      for (const { id, done } of batch) done(error === undefined ? await this.#stored(id) : { ok: false, error })
      // Alternating nodes would each pay for an etcd transaction. Wait briefly, so that the nodes just acknowledged can
      // join the next batch.
      if (this.#queue.length > 0) await delay(gatherMs)
    }
    this.#isSending = false
  }

  #full(): AllwriteError | undefined {
    if (!this.#hasSpace) return noSpaceError()
    return this.#space.isFull ? etcdFullError({ detail: 'It is nearly full.' }) : undefined
  }

  /** Removes the next batch of new entries from the queue. Responds to repeated and invalid requests directly. */
  #cut(): Request[] {
    const batch: Request[] = []
    const left: Request[] = []
    const newest = new Map<NodeId, AppendId>()
    let bytes = 0
    for (const [at, request] of this.#queue.entries()) {
      const { id, done } = request
      const before = newest.get(id.node)
      const outcome = validateAppend(request) ?? (before === undefined ? this.#known(id) : undefined)
      if (outcome !== undefined) {
        done(outcome instanceof AllwriteError ? { ok: false, error: outcome } : outcome)
      } else if (before !== undefined && !isNext(id, before)) {
        // This request is checked after the earlier ones from its node have been stored.
        left.push(request)
      } else {
        bytes += batchBytes([request])
        if (batch.length > 0 && bytes > partBytes) {
          left.push(...this.#queue.slice(at))
          break
        }
        batch.push(request)
        newest.set(id.node, id)
      }
    }
    this.#queue = left
    return batch
  }

  /** Returns the outcome of an append that the store already knows or rejects, or undefined for a new one. */
  #known(id: AppendId): AppendOutcome | undefined {
    const result = this.#store.classify(id)
    if (result.kind === 'new') return undefined
    return result.kind === 'repeat' ? { ok: true, position: result.position } : { ok: false, error: result.error }
  }

  /** Stores a batch in etcd. Returns the error if etcd is full, and otherwise undefined. */
  async #refusalOf(batch: readonly Request[]): Promise<AllwriteError | undefined> {
    try {
      await this.#etcd.append(batch)
      return undefined
    } catch (thrown) {
      if (thrown instanceof AllwriteError && thrown.code === 'journal_full') return thrown
      throw thrown
    }
  }

  /** Resolves with an append's outcome once its entry has arrived from etcd in the store. */
  async #stored(id: AppendId): Promise<AppendOutcome> {
    for (;;) {
      const outcome = this.#known(id)
      if (outcome !== undefined) return outcome
      await this.#more()
    }
  }

  async #reached(version: number): Promise<void> {
    while (this.#place.version < version) await this.#more()
  }

  #more(): Promise<void> {
    return new Promise((resolve) => void this.#waiting.add(resolve))
  }

  async #follow(): Promise<void> {
    for await (const { items, version, revision } of this.#etcd.follow(this.#place)) {
      this.#place = { position: await this.#keep(items), version, revision }
      this.#wake()
    }
  }

  #wake(): void {
    const waiting = [...this.#waiting]
    this.#waiting.clear()
    for (const wake of waiting) wake()
  }

  /** Syncs new entries in the background. No commit waits for it. */
  async #sync(): Promise<void> {
    const { signal } = this.#closing
    for (let synced = 0; !signal.aborted;) {
      const { version } = this.#place
      if (version === synced) {
        await this.#more()
        continue
      }
      await this.#store.sync()
      synced = version
      await delay(syncMs, undefined, { signal })
    }
  }

  /** Appends a batch to the store. Returns the last position up to and including that batch. */
  async #keep(items: readonly Item[]): Promise<number> {
    const keep = ({ id, payload }: Item): Promise<AppendOutcome> =>
      new Promise((resolve) => this.#store.append(id, payload, resolve))
    for (;;) {
      const outcomes = await Promise.all(items.map(keep))
      this.#hasSpace = !outcomes.some((outcome) => !outcome.ok && outcome.error.code === 'journal_full')
      if (this.#hasSpace) {
        let { position } = this.#place
        for (const [at, outcome] of outcomes.entries()) {
          if (outcome.ok) position = Math.max(position, outcome.position)
          else if (!this.#isPast(items[at]!.id)) throw outcome.error
        }
        return position
      }
      // Retrying the whole batch is safe, because entries that were already stored return their positions again.
      await delay(fullMs, undefined, { signal: this.#closing.signal })
    }
  }

  /**
   * Returns true if the store has this entry or a later one from its node. Otherwise it lacks an earlier entry and must
   * not continue.
   */
  #isPast({ node, incarnation, number }: AppendId): boolean {
    const newest = this.#store.tail().nodes.get(node)
    if (newest === undefined) return false
    return incarnation < newest.incarnation || (incarnation === newest.incarnation && number <= newest.number)
  }

  async #beat(): Promise<void> {
    const { signal } = this.#closing
    for (let before = 0; ; await delay(beatMs, undefined, { signal })) {
      const { end, alive } = await this.#reported(this.#etcd.sendHeartbeat(this.#memory.place))
      const leader = await this.#options.members.findLeader(signal)
      // Restart the watch if it still lacks versions from one heartbeat ago.
      if (this.#place.version < before) this.#etcd.restartWatch()
      before = end.version
      if (end.version === this.#place.version) this.#place = { ...this.#place, ...end }
      const isMuch = leader !== undefined && (await this.#space.isMuch(leader, signal))
      await this.#note(this.#place, isMuch ? muchMsMax : keptMsMax)
      // Other machines may have compacted further while they considered this one dead.
      if (!this.#machines.recordHeartbeats(alive, this.#memory.place, performance.now())) this.#trimmed = 0
      if (isMuch || performance.now() - this.#trimmedMs > keptMsMax) await this.#trim()
    }
  }

  /**
   * Syncs the store up to `place` and records that in `etcd.json`. It does so if the log has grown, and otherwise every
   * `msMax`.
   */
  async #note(place: CopyCheckpoint, msMax: number): Promise<void> {
    if (place.version === this.#memory.place.version && performance.now() - this.#notedMs < msMax) return
    await this.#store.sync()
    this.#memory = { ...this.#memory, place }
    await writeLocalState(this.#options.directory, this.#memory)
    this.#notedMs = performance.now()
  }

  /** Compacts the history that no machine needs any more, if this machine is responsible for compaction. */
  async #trim(): Promise<void> {
    const isForeign = this.#trimmed > 0 && (await this.#etcd.isTrimmed(this.#trimmed))
    if (!this.#machines.shouldCompact) {
      this.#trimmed = 0
      return
    }
    const rule = 'etcd must be dedicated to the journal, with automatic compaction off'
    this.#troubles.set('history', isForeign ? `another client is compacting etcd’s history: ${rule}` : undefined)
    const { neededFrom } = this.#machines
    if (neededFrom <= this.#trimmed) return
    await this.#etcd.trim(neededFrom)
    this.#trimmed = neededFrom
    this.#trimmedMs = performance.now()
  }

  /** Awaits a request, and reports a problem if etcd does not respond for a long time. */
  async #reported<T>(question: Promise<T>): Promise<T> {
    const { members } = this.#options
    using _ = afterSilence(hungMsMax, () => {
      this.#troubles.set('answers', `etcd is not responding, commits are waiting: ${members.trouble}`)
    })
    const answer = await question
    this.#troubles.set('answers', undefined)
    return answer
  }

  async #guard(work: Promise<void>): Promise<void> {
    try {
      await work
    } catch (thrown) {
      if (this.#closing.signal.aborted) return
      const error = AllwriteError.from(thrown)
      this.#options.log('error', `journal: ${error.message}`)
      this.#end()
      this.#options.onFatal(error)
    }
  }

  /** Stops the relay and fails the queued appends. Their clients retry with the next journal process. */
  #end(): void {
    this.#closing.abort()
    const error = new AllwriteError('unavailable', 'the journal is shutting down')
    for (const { done } of this.#queue.splice(0)) done({ ok: false, error })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const isClean = this.#hasStarted && !this.#closing.signal.aborted
    if (!this.#closing.signal.aborted) this.#end()
    // Ends the background sync if it is waiting for entries.
    this.#wake()
    await Promise.all([this.#beating, this.#syncing])
    this.#options.members.close()
    const stoppedClaim = this.#memory.claims.at(-1)
    if (!isClean || stoppedClaim === undefined) return
    try {
      await this.#store.sync()
      await writeLocalState(this.#options.directory, { ...this.#memory, stoppedClaim })
    } catch (error) {
      this.#options.log('warn', `journal: could not record a clean stop: ${AllwriteError.from(error).message}`)
    }
  }
}

const isNext = (id: AppendId, before: AppendId): boolean =>
  id.incarnation === before.incarnation && id.number === before.number + 1

const damaged = (message: string): AllwriteError => new AllwriteError('journal_corrupt', message)

const noSpaceError = (): AllwriteError =>
  new AllwriteError('journal_full', 'no space left for another journal entry', {
    hint: 'Free space on the file system of the cluster.',
  })

/**
 * Brings the store up to date from etcd and keeps following the log. The store must lack only entries that etcd still
 * has (copy.ts). The caller must hold the directory's lock.
 * @throws AllwriteError unavailable if the claim is lost; journal_corrupt; position_trimmed
 */
export const openRelay = async (options: RelayOptions, claim: ClaimResult): Promise<Relay> => {
  const relay = new Relay(options, claim)
  try {
    await relay.start()
    return relay
  } catch (error) {
    await relay[Symbol.asyncDispose]()
    throw error
  }
}
