/**
 * Implements `allwrite.consistency`, which sets the commits that a session's reads must include (docs/connect.md). It
 * is an ordinary server setting, so SET, SET LOCAL, ALTER ROLE … SET and connection options all work and are
 * transactional. The session queries the value only when it may have changed.
 *
 * - `session`: every commit that this region has acknowledged (ADR 111). With a claim on the write node, the session waits for
 *   the node's required position. On a node port, and whenever its pool requests that, it asks for the latest position.
 * - `cluster`: everything committed on any node before the statement began. The node looks up the end of the journal
 *   and waits until it is applied.
 * - `eventual`: some prefix of the journal that includes the session's own commits.
 *
 * A statement never runs on older data than its level allows. It waits, is declined so that the pool moves it (placement.ts), or
 * fails. At every level, it sees what its session has seen on other nodes.
 *
 * At every level, a node that was paused (api/pause-watch.ts) first catches up as for `cluster`.
 *
 * Except at `eventual`, a SERIALIZABLE transaction that has only read is checked against the other nodes' writers at its end.
 *
 * Any other value, which only ALTER ROLE, `set_config` and similar can set, is treated as the strongest level.
 *
 * @module
 */
import { once } from 'node:events'
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import { hiddenRoundTrip } from '../backend/channel.ts'
import { consistencyName } from '../../statement/settings/allwrite-settings.ts'
import type { Core } from '../core/core.ts'
import { errorOf } from './non-transactional-steps.ts'
import { cutOffError } from '../protocol/errors.ts'
import { reportPosition } from '../core/pool-reports.ts'
import { position, type Position } from '../../../core/ids.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { declinedStates, PlacementFlag, type Placement } from '../../../wire/pgwire/placement.ts'
import type { SessionInit, RegionServices } from '../core/session-options.ts'
import { latestMsMax, unserializableReadError } from '../../contract.ts'
import type { Transaction } from '../core/state.ts'
import { onlyStatementOf } from './batch.ts'

/** How long a statement waits for its node to reach the end of the journal, ms. */
const catchUpMsMax = latestMsMax
/** The same for a position that a pool requires, and after a pause. The client has not asked for this wait, so it outlasts the apply of most DDL. */
const requiredPositionMsMax = 60_000
/** How long a session of the reader endpoint waits for an unreachable journal before it reads what its node has, in ms. */
const readerTailMsMax = 3_000
/** After this wait for the latest position, in ms, a transaction checks whether its snapshot makes the wait unnecessary. */
const snapshotCheckMs = 100
/** Longer messages are not examined for statements that need no wait, because they would be parsed twice. */
const exemptBytesMax = 256

type TimeoutError = (waitedMs: number) => AllwriteError

export class Consistency {
  readonly #core: Core
  #level: 'session' | 'cluster' | 'eventual' = 'session'
  /** The minimum position that the next reading request must see, as set by the pool. */
  #least: Position | undefined
  /** The part of it that applies at every level. */
  #seen = position(0)
  /** The flags `latest` and `claims` of the next request. */
  #flags = 0
  /** True if the setting's value must be queried. */
  #unknown: boolean

  /** True if the client is neither a pool nor another process of the cluster. */
  readonly #isDirect: boolean
  #hasClaimed = false
  #servesUnclaimed = false
  #isSerializableByDefault = false
  /** The version of the server's settings when the values were last queried. */
  #settingsVersion: number | undefined

  constructor(core: Core, { consistencyUnknown = false, vouched }: SessionInit) {
    this.#core = core
    this.#unknown = consistencyUnknown
    this.#settingsVersion = core.options.settingsVersion?.()
    this.#isDirect = vouched !== true && core.options.region !== undefined
  }

  /** True if {@link beforeRequest} has work to do. This is the only check on the hot path. */
  get due(): boolean {
    const core = this.#core
    if (
      this.#least !== undefined &&
      core.request.failure === undefined &&
      this.#least <= core.options.nodeApi.applied()
    )
      this.#least = undefined
    return (
      // This comes first, because the discovery of a pause also changes the required position.
      core.options.nodeApi.paused ||
      this.#least !== undefined ||
      this.#flags !== 0 ||
      this.#isUnknown ||
      this.#core.consistencyTouched ||
      this.#level === 'cluster' ||
      (this.#level === 'session' && (this.#isDirect || this.#lacksRequired))
    )
  }

  get #isUnknown(): boolean {
    return this.#unknown || this.#settingsVersion !== this.#core.options.settingsVersion?.()
  }

  /** True if a query outside a transaction needs {@link afterReads}, and so cannot take the fast path. */
  get checksReads(): boolean {
    return this.#isSerializableByDefault && this.#level !== 'eventual' && this.#core.state === 'idle'
  }

  get #lacksRequired(): boolean {
    const { region, nodeApi } = this.#core.options
    return this.#hasClaimed && region !== undefined && (region.required() ?? Infinity) > nodeApi.applied()
  }

  /** Sets the minimum position of the next request. */
  atLeast(least: Position): void {
    if (this.#least === undefined || least > this.#least) this.#least = least
  }

  /** Takes the pool's conditions for the next request. */
  setPlacement({ flags, seen }: Placement): void {
    this.#core.placement.expect(flags)
    this.#flags = flags & (PlacementFlag.latest | PlacementFlag.claims)
    this.#seen = position(seen)
    if (seen > 0) this.atLeast(this.#seen)
    if ((flags & PlacementFlag.latest) === 0 || this.#servesUnclaimed) return
    this.#servesUnclaimed = true
    this.#core.options.region?.servesUnclaimed()
  }

  /**
   * Waits before a request as the consistency level requires. A failure is reported by the request's first statement
   * (`Request.failure`).
   * @param first the request's first message, if it has not been started
   * @throws BackendLost
   */
  async beforeRequest(first: ClientFrame | undefined): Promise<void> {
    const core = this.#core
    // A failed transaction reads nothing, but the request may continue after a ROLLBACK.
    const hasFailed = core.state === 'failed' || core.aborting || core.work.pendingConflict !== undefined
    core.request.consistentBytes = hasFailed ? 0 : core.input.receivedBytes
    if (hasFailed) return
    const flags = this.#flags
    this.#flags = 0
    if (this.#isUnknown || core.consistencyTouched) await this.#readLevel()
    if (!core.request.failure && (flags & PlacementFlag.claims) !== 0) return this.#claim()
    if (!core.request.failure && this.#level === 'session') {
      const required = this.#hasClaimed ? core.options.region?.required() : position(0)
      if (required === undefined || this.#isDirect || (flags & PlacementFlag.latest) !== 0)
        await this.#requireLatest(first)
      else this.atLeast(required)
    }
    if (core.request.failure) return
    const { nodeApi } = core.options
    const least = this.#least
    this.#least = undefined
    if (this.#level === 'cluster' || nodeApi.paused) {
      const msMax = this.#level === 'cluster' ? catchUpMsMax : requiredPositionMsMax
      if (!nodeApi.isCutOff) return void (await this.#wait(msMax, (signal) => nodeApi.catchUp(signal)))
      core.request.failure = cutOffError()
      return
    }
    if (least === undefined) return
    await this.#waitFor(this.#level === 'eventual' ? this.#seen : least, first)
    // Report the position actually reached, so that the pool requests its own again.
    if (least > nodeApi.applied()) reportPosition(core, nodeApi.applied())
  }

  /**
   * Like {@link beforeRequest}, for a statement that the request's earlier waits do not cover. It may have arrived after
   * them, as after a Flush. Returns undefined if there is nothing to wait for.
   */
  beforeStatement(): Promise<void> | undefined {
    const { input, request } = this.#core
    const isCovered = input.takenBytes <= request.consistentBytes && this.#least === undefined && this.#flags === 0
    return isCovered || request.failure || !this.due ? undefined : this.beforeRequest(undefined)
  }

  /**
   * Resolves to an error if a transaction that has written nothing must fail. Returns undefined if it is not SERIALIZABLE.
   * @param work the open transaction; undefined after a query that ran outside one
   */
  afterReads(early: Position, work?: Transaction): Promise<AllwriteError | undefined> | undefined {
    const { region } = this.#core.options
    if (region === undefined || this.#level === 'eventual') return undefined
    // The default may have changed since the transaction began.
    const isUnsure = work !== undefined && (work.hasSetIsolation || this.#core.consistencyTouched)
    const declared = work?.modes.isolation
    const isSerializable = declared === undefined ? this.#isSerializableByDefault : declared === 'serializable'
    return isUnsure || isSerializable ? this.#checkReads(region, early, isUnsure) : undefined
  }

  async #checkReads(region: RegionServices, early: Position, isUnsure: boolean): Promise<AllwriteError | undefined> {
    const core = this.#core
    const answer = isUnsure ? await core.queryValue('SHOW transaction_isolation') : undefined
    if (answer?.error) return errorOf(answer.error)
    if (answer !== undefined && answer.value !== 'serializable') return undefined
    const admit = async (signal: AbortSignal): Promise<void> => {
      const isAdmitted = await Promise.race([region.admitSerializableRead(early), once(signal, 'abort')])
      if (isAdmitted === false) core.request.failure ??= unserializableReadError()
    }
    await this.#wait(catchUpMsMax, admit, noJournalError)
    const { failure } = core.request
    core.request.failure = undefined
    return failure
  }

  requestEnded(): void {
    this.#flags = 0
  }

  async #claim(): Promise<void> {
    const core = this.#core
    await this.#wait(catchUpMsMax, async (signal) => {
      if ((await core.options.pool?.claimWriteNode(signal)) === true) this.#hasClaimed = true
      else core.request.failure ??= notWriteNodeError
    })
  }

  /** Makes the request need the region's latest position. A secondary region that is cut off acknowledges no commits. */
  async #requireLatest(first: ClientFrame | undefined): Promise<void> {
    const core = this.#core
    const { region, binding, nodeApi } = core.options
    if (region === undefined || nodeApi.isCutOff || (first !== undefined && isExempt(core, first))) return
    if (first !== undefined && core.state === 'explicit' && core.work.hasQueried) {
      if ((await this.#readLatest(region, snapshotCheckMs)) || core.request.failure || core.aborting) return
      if ((await readsNothingNew(core, first)) || core.request.failure) return
    }
    if (binding === 'reader') await this.#readLatest(region, readerTailMsMax)
    else await this.#readLatest(region, catchUpMsMax, noJournalError)
  }

  /** Like {@link #wait}, but without a signal, because it runs before every statement and other sessions share the call. */
  async #readLatest(region: RegionServices, msMax: number, timeoutError?: TimeoutError): Promise<boolean> {
    const result = Promise.withResolvers<Position | undefined>()
    using _ = this.#limit(msMax, timeoutError, () => result.resolve(undefined))
    // The call's own time limit is no shorter than ours.
    region.readLatest().then((latest) => latest !== undefined && result.resolve(latest), result.reject)
    const latest = await result.promise
    this.#core.assertAlive()
    if (latest !== undefined) this.atLeast(latest)
    return latest !== undefined
  }

  async #waitFor(wanted: Position, first: ClientFrame | undefined): Promise<void> {
    const core = this.#core
    const { nodeApi } = core.options
    const isDecided = (): boolean => wanted <= nodeApi.applied() || core.request.failure !== undefined || core.aborting
    if (isDecided()) return
    await this.#wait(requiredPositionMsMax, (signal) => nodeApi.waitBrieflyFor(wanted, signal))
    if (isDecided() || core.placement.declineAsBehind()) return
    if (first !== undefined && (await readsNothingNew(core, first))) return
    if (nodeApi.isCutOff) core.request.failure ??= cutOffError()
    if (!isDecided()) await this.#wait(requiredPositionMsMax, (signal) => nodeApi.whenApplied(wanted, signal))
  }

  /** Returns false if the wait has timed out or was cancelled. */
  async #wait(
    msMax: number,
    wait: (signal: AbortSignal) => Promise<unknown>,
    timeoutError: TimeoutError = behindError,
  ): Promise<boolean> {
    const giveUp = new AbortController()
    using _ = this.#limit(msMax, timeoutError, () => giveUp.abort())
    try {
      await wait(giveUp.signal)
    } catch (thrown) {
      if (!giveUp.signal.aborted) throw thrown
    }
    this.#core.assertAlive()
    return !giveUp.signal.aborted
  }

  /** Marks the request as waiting. After the timeout or the client's cancel, it records the failure and calls `onStop`. */
  #limit(msMax: number, timeoutError: TimeoutError | undefined, onStop: () => void): Disposable {
    const core = this.#core
    const stop = (why: AllwriteError | undefined): void => {
      core.request.failure ??= why
      onStop()
    }
    const timer = setTimeout(() => stop(timeoutError?.(msMax)), msMax)
    core.request.onCancel = () => stop(cancelledError())
    core.request.waitsFor = 'CatchUp'
    return {
      [Symbol.dispose]() {
        clearTimeout(timer)
        core.request.onCancel = core.request.waitsFor = undefined
      },
    }
  }

  async #readLevel(): Promise<void> {
    const core = this.#core
    // A function call would take the transaction's snapshot before the node has caught up.
    const show = (name: string) =>
      core.state !== 'idle'
        ? core.queryValue(`SHOW ${name}`)
        : core.raw(core.callMessage('current_setting', [name, 't']), hiddenRoundTrip)
    const settingsVersion = core.options.settingsVersion?.()
    core.channel.cork()
    const answers = Promise.all([show(consistencyName), core.options.region && show('default_transaction_isolation')])
    core.channel.uncork()
    const [ofLevel, ofIsolation] = await answers
    const answer = ofLevel.error || !ofIsolation?.error ? ofLevel : ofIsolation
    // The client gets the conflict, not the error of the cancel that aborted its transaction.
    if (core.aborting && core.state !== 'idle') return
    if (answer.error) {
      // The client's cancel or statement_timeout hit this query, but was meant for the client's statement.
      core.request.failure = errorOf(answer.error)
      if (core.state !== 'idle') core.followStatus(answer)
      return
    }
    this.#unknown = false
    this.#settingsVersion = settingsVersion
    this.#isSerializableByDefault = ofIsolation?.value === 'serializable'
    // The value may revert when the transaction ends, so keep querying it until then.
    core.consistencyTouched &&= core.state !== 'idle'
    const level = answer.value ?? ''
    this.#level = level === '' || level === 'session' ? 'session' : level === 'eventual' ? 'eventual' : 'cluster'
  }
}

/** Returns true if the request only ends its transaction or sets the level. Both must work while the journal is unavailable. */
function isExempt(core: Core, first: ClientFrame): boolean {
  const statement = first.bytes.length > exemptBytesMax ? undefined : onlyStatementOf(core, first)
  if (statement?.kind === 'setting') return statement.name === consistencyName
  return statement?.kind === 'commit' || statement?.kind === 'rollback'
}

/** Returns true if the request only ends its transaction, or runs under a snapshot that the transaction has already taken. */
async function readsNothingNew(core: Core, first: ClientFrame): Promise<boolean> {
  const kind = core.state === 'explicit' ? onlyStatementOf(core, first)?.kind : undefined
  if (kind === undefined) return false
  if (kind === 'commit' || kind === 'rollback') return true
  if (!core.work.hasQueried) return false
  const answer = await core.queryValue('SHOW transaction_isolation')
  if (core.aborting) return false
  if (answer.error) {
    // The client's cancel hit this query, but was meant for the client's statement.
    core.request.failure = errorOf(answer.error)
    core.followStatus(answer)
  }
  return answer.value === 'repeatable read' || answer.value === 'serializable'
}

const behindError = (waitedMs: number): AllwriteError =>
  new AllwriteError('conflict', 'this node did not catch up with the cluster in time', {
    detail: `The statement waited ${waitedMs / 1000} s for earlier commits to be applied.`,
    hint: 'Try again, or use another node.',
  })

const noJournalError = (waitedMs: number): AllwriteError =>
  new AllwriteError('unavailable', 'could not confirm that this node has the latest commits', {
    detail: `The journal has not responded for ${waitedMs / 1000} s.`,
    hint: `Connect to another machine. To read data that may be outdated, use the reader endpoint, or set ${consistencyName} to 'eventual'.`,
  })

const notWriteNodeError = new AllwriteError('unavailable', 'this node is not the write node', {
  sqlState: declinedStates.notWriteNode,
})
