/**
 * A session's side of statement batching (queue.ts). It decides whether the next statement may be batched, and keeps
 * that transparent to the client.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../../core/errors.ts'
import type { Position } from '../../../core/ids.ts'
import type { NodeAddress } from '../../../login/node-login.ts'
import { parse } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { errorFrame } from '../protocol/errors.ts'
import { batchTypes } from '../protocol/batch.ts'
import type { Core } from '../core.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import type { Consistency } from '../transaction/consistency.ts'
import type { Settings } from '../backend/settings-cache.ts'
import { dependsOnSettings, isEncodable, reclassify } from '../protocol/decode-sql.ts'
import { describePrepared } from './description.ts'
import type { BatchQueues, BatchedResult } from './queue.ts'
import { batchedStatementFromExtended, batchedStatementFromQuery, type BatchedStatement } from './member.ts'
import { firstResult } from '../../util/hooks.ts'
import { recordStatement } from '../activity.ts'

const type = batchTypes

/** The places where autocommit statements are batched: this node's queues, or the affinity node of their tables. */
export interface BatchingServices {
  readonly batchQueues: BatchQueues
  readonly forwarding?: WriteForwarding | undefined
}

/** Write forwarding, as a session sees it (features/hot-rows). */
export interface WriteForwarding {
  /**
   * Returns the affinity node of the table that the statement writes. Returns undefined if that is this node, or
   * unknown.
   */
  affinityNodeOf(member: BatchedStatement): NodeAddress | undefined
  /**
   * Forwards the statement. @returns its result and the position from which it is visible; undefined if it had no
   * effect and must run on this node
   */
  run(
    member: BatchedStatement,
    affinityNode: NodeAddress,
    settings: Settings,
  ): Promise<{ readonly shared: BatchedResult; readonly position?: Position | undefined } | undefined>
}

export class SessionBatching {
  readonly #core: Core
  readonly #consistency: Consistency
  readonly #forwarded: boolean
  readonly #batching: BatchingServices | undefined

  /** @param forwarded true if the client is another node. Its statements are either batched or rejected */
  constructor(core: Core, consistency: Consistency, forwarded: boolean, batching: BatchingServices | undefined) {
    this.#core = core
    this.#consistency = consistency
    this.#forwarded = forwarded
    this.#batching = batching
  }

  /**
   * Returns true if the batch that begins with this frame will be forwarded, like the previous one. This node then need
   * not have applied the previous one's writes.
   */
  willForward(first: ClientFrame): boolean {
    if (!this.#consistency.onlyAtLeast || this.#batching?.forwarding === undefined) return false
    if (first.type !== type.bind && first.type !== type.parse) return false
    const member = batchedStatementFromExtended(this.#core, first)
    return (
      member !== undefined &&
      this.#mayBatch(member.statement) &&
      this.#batching.forwarding.affinityNodeOf(member) !== undefined
    )
  }

  /**
   * Tries to batch the only statement of a Query. Returns true if the client has the response, except for
   * ReadyForQuery.
   */
  async query(statement: WriteStatement, sql: Buffer): Promise<boolean> {
    if (!this.#mayBatch(statement)) return false
    return (await this.#join(batchedStatementFromQuery(this.#core, statement, sql))) !== 'alone'
  }

  /**
   * Tries to batch the extended-protocol request that begins with this frame. Returns true if the client has the
   * response; the request's other frames are then consumed.
   */
  async batch(first: ClientFrame): Promise<boolean> {
    if (first.type !== type.bind && first.type !== type.parse) return false
    const member = batchedStatementFromExtended(this.#core, first)
    // A deferred Parse could run under other settings.
    if (member?.parses && !this.#forwarded && dependsOnSettings(member.sql)) return false
    const result = member && this.#mayBatch(member.statement) ? await this.#join(member) : 'alone'
    if (member === undefined || result === 'alone') {
      if (this.#forwarded) this.#core.request.failure = runsAlone()
      return false
    }
    for (let i = 0; i < member.more; i++) this.#core.input.take()
    if (member.parses) {
      const { sql, statement, types, inferredTypes = types } = member
      const message = parse('', sql.toString('latin1'), inferredTypes, 'latin1')
      this.#core.names.deferUnnamed(result === 'answered' ? { statement, message, types } : undefined)
    }
    return true
  }

  #mayBatch(statement: WriteStatement): boolean {
    const core = this.#core
    const batchQueues = this.#batching?.batchQueues
    if (batchQueues === undefined || core.state !== 'idle' || core.temporaryObjects || core.settings.seeded)
      return false
    if (
      core.work.pendingConflict !== undefined ||
      core.implicit.block !== 'none' ||
      core.needsSafeguards ||
      core.aborting ||
      core.request.failure !== undefined ||
      core.placement.isConditional ||
      core.row?.nextKey !== undefined ||
      core.readOnlySetting.value
    )
      return false
    if (firstResult(core.hooks.delays, statement) || !isEncodable(core, statement)) return false
    const targets = this.#targets(statement)
    if (targets === undefined || !batchQueues.allow(targets) || core.hasConditions) return false
    return core.settings.current !== undefined || core.settings.due || this.#forwarded
  }

  #targets(statement: WriteStatement): WriteStatement['sharedTargets'] {
    const [now = statement] = reclassify(this.#core, statement)
    return now.kind === 'write' ? now.sharedTargets : undefined
  }

  async #join(member: BatchedStatement): Promise<BatchedResult> {
    const core = this.#core
    recordStatement(core, member.statement)
    if (member.preparedAs !== undefined) {
      // The backend's unnamed statement may be older than the client's.
      if (member.preparedAs === '' && core.names.isUnnamedDeferred) return 'alone'
      member.description =
        core.names.description(member.preparedAs) ?? (await describePrepared(core, member.preparedAs))
      if (member.description === undefined) return 'alone'
    }
    if (core.settings.current === undefined) await core.settings.refresh()
    const settings = core.settings.current
    if (settings === undefined || this.#batching === undefined) return 'alone'
    // A batched statement must not wake its own backend.
    core.idleTimeouts.resume()
    const result = (await this.#forward(member, settings)) ?? (await this.#batching.batchQueues.join(member, settings))
    if (result === 'alone') {
      core.idleTimeouts.suspend()
      return 'alone'
    }
    if (result === 'answered') member.sendResponse()
    else {
      core.assertAlive()
      core.out.push(errorFrame(cancelledError()))
    }
    return result
  }

  /** Forwards the statement if its affinity node is another node. Returns undefined if it must run on this node. */
  async #forward(member: BatchedStatement, settings: Settings): Promise<BatchedResult | undefined> {
    const forwarding = this.#batching?.forwarding
    const affinityNode = forwarding?.affinityNodeOf(member)
    if (forwarding === undefined || affinityNode === undefined) return undefined
    this.#core.request.waitsFor = 'Forward'
    const { shared, position } = (await forwarding.run(member, affinityNode, settings)) ?? {}
    const { nodeApi, region } = this.#core.options
    // The affinity node has done this only for the primary region.
    if (position !== undefined && nodeApi.isSecondary) await region?.requireOnWriteNode(position)
    this.#core.request.waitsFor = undefined
    if (position !== undefined) this.#consistency.atLeast(position)
    else if (this.#consistency.due) await this.#consistency.beforeRequest(undefined)
    return shared
  }
}

/**
 * Returns the error for a forwarded statement that cannot be batched. It had no effect, and the sending node runs it
 * itself.
 */
const runsAlone = (): AllwriteError => new AllwriteError('conflict', 'cannot batch the statement on this node')
