/**
 * A session's side of statement batching (queue.ts). It decides whether the next statement may be batched, and keeps
 * that transparent to the client.
 *
 * @module
 */
import { cancelledError } from '../../../core/errors.ts'
import { mayHaveLiteral } from '../../../wire/pgwire/parse-settings.ts'
import { parse } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { errorFrame } from '../protocol/errors.ts'
import { batchTypes } from '../transaction/batch.ts'
import type { Core } from '../core/core.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import { dependsOnSettings, isEncodable, reclassify } from '../core/decode-sql.ts'
import { describePrepared } from './description.ts'
import type { BatchQueues, BatchedResult } from './queue.ts'
import { batchedStatementFromExtended, batchedStatementFromQuery, type BatchedStatement } from './member.ts'
import { firstResult } from '../../util/hooks.ts'
import { recordStatement } from '../core/activity.ts'

const type = batchTypes

export class SessionBatching {
  readonly #core: Core
  readonly #batchQueues: BatchQueues | undefined

  constructor(core: Core, batchQueues: BatchQueues | undefined) {
    this.#core = core
    this.#batchQueues = batchQueues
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
    if (member?.parses && dependsOnSettings(member.sql)) return false
    const result = member && this.#mayBatch(member.statement) ? await this.#join(member) : 'alone'
    if (member === undefined || result === 'alone') return false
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
    const batchQueues = this.#batchQueues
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
    return core.settings.current !== undefined || core.settings.due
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
      if (!core.names.hasCurrentSettings(member.preparedAs) && mayHaveLiteral(member.statement.text)) return 'alone'
      member.description =
        core.names.description(member.preparedAs) ?? (await describePrepared(core, member.preparedAs))
      if (member.description === undefined) return 'alone'
    }
    if (core.settings.current === undefined) await core.settings.refresh()
    const settings = core.settings.current
    if (settings === undefined || this.#batchQueues === undefined) return 'alone'
    // The client has cancelled the queries above. That cancel may still hit its backend, so no other client's statement may run there.
    if (core.bruteForce.passing) return 'alone'
    // A batched statement must not wake its own backend.
    core.idleTimeouts.resume()
    const result = await this.#batchQueues.join(member, settings)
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
}
