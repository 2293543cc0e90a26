/**
 * One client's statement in a batch (queue.ts). It holds the parts of the client's messages that go to the executing
 * backend, and assembles the response as if the client's own backend had sent it.
 *
 * @module
 */
import { noParameters } from '../../../wire/pgwire/batches.ts'
import { backendType, typeByte } from '../../../wire/pgwire/frames.ts'
import { parseComplete, readBind, readExecute, readParse, readTarget } from '../../../wire/pgwire/messages.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { batchTypes } from '../transaction/batch.ts'
import type { Core } from '../core/core.ts'
import { announcedBytesMax } from '../transaction/commit.ts'
import { relativeTime } from '../../statement/batchable.ts'
import type { ClassifiedStatement, WriteStatement } from '../../statement/contract.ts'
import { announceCommit, reportCommit } from '../core/pool-reports.ts'
import { decodeAndClassify } from '../core/decode-sql.ts'
import type { StatementDescription } from '../protocol/names.ts'
import { columnsOf, parametersOf } from './description.ts'

/**
 * The largest response of a batched statement, in bytes, since it is buffered until the commit. A statement with a
 * larger response runs on its own backend.
 */
export const responseBytesMax = 64 * 1024

const type = batchTypes
const bindComplete = typeByte('2')
const noData = typeByte('n')

export class BatchedStatement {
  readonly core: Core
  readonly statement: WriteStatement
  /** The catalog version under which the statement was found eligible for batching. */
  readonly catalogState: number
  /** The SQL, encoded as in a Parse message. */
  readonly sql: Buffer
  /** The name of the client's prepared statement, if an earlier request has parsed it. */
  readonly preparedAs: string | undefined
  /** What the client's own backend has fixed for that statement. It must be set before the statement runs. */
  description: StatementDescription | undefined
  /** The part of the Bind message after the statement name. */
  readonly values: Buffer
  /** True if the client expects a row description. */
  readonly describes: boolean
  /** The number of client frames after the first that this response also covers. */
  readonly more: number
  readonly #declaredTypes: Buffer
  readonly #simple: boolean
  /** True if the request parses the unnamed statement, which the client may use again. */
  readonly parses: boolean
  /** The parameter types that the server has chosen for that statement. */
  inferredTypes: Buffer | undefined
  #skipsDescription = false
  #hasOtherColumns = false
  #answer: Buffer[] = []
  #bytes = 0
  /** The pooled connection's transaction count once this statement has committed. */
  #count: string | undefined

  constructor(core: Core, parts: BatchedStatementParts) {
    this.core = core
    this.statement = parts.statement
    this.catalogState = core.options.catalogState()
    this.sql = parts.sql
    this.#declaredTypes = parts.types
    this.preparedAs = parts.preparedAs
    this.values = parts.values
    this.describes = parts.describes
    this.more = parts.more
    this.#simple = parts.simple
    this.parses = parts.parses
  }

  /** The parameter types, encoded as in a Parse message. */
  get types(): Buffer {
    return this.description?.parameters ?? this.#declaredTypes
  }

  /** True if the executing backend must describe the result, so that {@link take} can compare it with the client's. */
  get checksColumns(): boolean {
    return this.preparedAs !== undefined && this.statement.returnsRows
  }

  /** Resets the response before each attempt. */
  begin(): void {
    this.#answer = this.parses ? [parseComplete] : []
    this.#bytes = 0
    this.#count = undefined
    this.#hasOtherColumns = this.#skipsDescription = false
  }

  /** Adds a backend message, or part of one, to the response. */
  take(kind: number, buffer: Buffer, start: number, end: number): void {
    // The descriptions before BindComplete respond to the agent's Describe.
    if (kind === backendType.parameters) this.inferredTypes = parametersOf(buffer.subarray(start, end))
    if (kind === backendType.parameters || kind === bindComplete) this.#skipsDescription = kind !== bindComplete
    if (
      this.#skipsDescription &&
      (kind === backendType.parameters || kind === backendType.description || kind === noData)
    )
      return
    // The response to a Query has no BindComplete or NoData.
    if (this.#simple && (kind === bindComplete || kind === noData)) return
    if (kind === backendType.description && this.checksColumns) {
      this.#hasOtherColumns = columnsOf(buffer.subarray(start, end)) !== this.description?.columns
      if (!this.describes) return
    }
    this.#bytes += end - start
    if (this.#bytes <= responseBytesMax) this.#answer.push(buffer.subarray(start, end))
  }

  /** Appends an error to the response. */
  fail(error: Buffer): void {
    this.#answer.push(error)
  }

  /** True if the response is too long, or if DDL has changed the columns that the client expects. */
  get mustRunAlone(): boolean {
    return this.#bytes > responseBytesMax || this.#hasOtherColumns
  }

  /**
   * Sends the pool the response in advance, with the transaction count that proves the commit, in case this node fails
   * before it can respond.
   */
  announce(count: string): void {
    this.#count = count
    if (this.#bytes <= announcedBytesMax) announceCommit(this.core, count, this.#answer)
  }

  /** Sends the client the whole response except ReadyForQuery. */
  sendResponse(): void {
    reportCommit(this.core, this.#count)
    for (const slice of this.#answer) this.core.out.push(slice)
  }
}

export interface BatchedStatementParts {
  readonly statement: WriteStatement
  readonly sql: Buffer
  readonly types: Buffer
  readonly preparedAs: string | undefined
  readonly values: Buffer
  readonly describes: boolean
  readonly more: number
  readonly simple: boolean
  readonly parses: boolean
}

const noTypes = Buffer.alloc(2)

/** Creates a member from the only statement of a Query. */
export const batchedStatementFromQuery = (core: Core, statement: WriteStatement, sql: Buffer): BatchedStatement =>
  new BatchedStatement(core, {
    statement,
    sql,
    types: noTypes,
    preparedAs: undefined,
    values: noParameters,
    describes: statement.returnsRows,
    more: 0,
    simple: true,
    parses: false,
  })

const isShareable = (statement: ClassifiedStatement | undefined): statement is WriteStatement =>
  statement?.kind === 'write' && statement.sharedTargets !== undefined

/**
 * Creates a member from [Parse] Bind [Describe] Execute Sync, if all have arrived and they run one batchable statement
 * in the unnamed portal. A Parse must be of the unnamed statement, because a named one would have to exist on the
 * client's backend later.
 */
export function batchedStatementFromExtended(core: Core, first: ClientFrame): BatchedStatement | undefined {
  let at = 0
  const next = (): ClientFrame | undefined => core.input.peek(at++)
  let frame: ClientFrame | undefined = first
  let parsed: { readonly statement: WriteStatement; readonly sql: Buffer; readonly types: Buffer } | undefined
  if (frame.type === type.parse) {
    // Most batches that start with Parse do not match. Check the next message first, because that is cheapest.
    if (core.input.peek(0)?.type !== type.bind) return undefined
    const { name, sql, types } = readParse(frame.bytes)
    if (name !== '') return undefined
    const { text, statements } = decodeAndClassify(core, sql)
    const [statement] = statements
    if (statements.length !== 1 || !isShareable(statement) || statement.text !== text) return undefined
    parsed = { statement, sql, types }
    frame = next()
  }
  if (frame?.type !== type.bind) return undefined
  const bind = frame.bytes
  const { portal, statement: name } = readBind(bind)
  if (portal !== '' || (parsed !== undefined && name !== '')) return undefined
  const prepared = parsed?.statement ?? core.names.statement(name)
  if (!isShareable(prepared)) return undefined
  frame = next()
  const describes = frame?.type === type.describe
  if (frame !== undefined && describes) {
    const target = readTarget(frame.bytes)
    if (target.kind !== 'P' || target.name !== '') return undefined
    frame = next()
  }
  if (frame?.type !== type.execute || readExecute(frame.bytes) !== '' || frame.bytes.readUInt32BE(6) !== 0)
    return undefined
  if (next()?.type !== type.sync) return undefined
  const values = bind.subarray(5 + 1 + Buffer.byteLength(name, 'latin1') + 1)
  if (relativeTime.test(values.toString('latin1'))) return undefined
  return new BatchedStatement(core, {
    statement: prepared,
    sql: parsed?.sql ?? Buffer.from(prepared.text, core.encoding),
    types: parsed?.types ?? noTypes,
    preparedAs: parsed === undefined ? name : undefined,
    values,
    describes,
    more: at,
    simple: false,
    parses: parsed !== undefined,
  })
}
