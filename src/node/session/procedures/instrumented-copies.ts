/**
 * Creates an instrumented copy of each procedure that a CALL or DO block runs and that ends transactions. The
 * copy opens the next transaction after each COMMIT and ROLLBACK (transaction-control.ts,
 * session/procedures/procedures.sql).
 *
 * The procedures are looked up for every command, because one may have been replaced. The server compares the generated
 * source with the existing copy.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { isCancel } from '../../../wire/pgwire/errors.ts'
import { errorOf } from '../transaction/non-transactional-steps.ts'
import { asciiJson, rejectIfConverted } from '../core/client-encoding.ts'
import type { Core } from '../core/core.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import { parse } from '../../parser/parser.ts'
import {
  codeOfDo,
  doBlock,
  findTransactionEndingProcedures,
  nameCalled,
  readTransactionControl,
  renameCall,
  instrumentBody,
  type CalledCopy,
  type TransactionControl,
} from '../../statement/transaction-control.ts'
import { copySchemaPrefix } from '../../catalog/sql/ddl/ddl.ts'
import type { ProcedureServices } from './services.ts'

/** A row of `allwrite.procedures_called()`. */
interface Called {
  /** The name as it was written. */
  readonly called: string
  readonly oid: string
  /** Its `xmin`. */
  readonly version: string
  /** A digest of its definition, without its owner and privileges. */
  readonly digest: string
  /** True if a later schema of the search_path has a procedure of this name with other arguments. */
  readonly isAmbiguous: boolean
  /** Null unless it is PL/pgSQL that runs with the caller's rights. No other code can end transactions. */
  readonly source: string | null
  /** Quoted where needed. */
  readonly schema: string
  readonly namespace: string
  /** The schema is in the search_path. */
  readonly visible: boolean
}

/** The maximum number of procedure names to follow in the call graph. */
const namesMax = 1_000

const parseHex = (hex: string): unknown => JSON.parse(Buffer.from(hex, 'hex').toString())

/** Maps the names in a client's SQL to Unicode. In any encoding but UTF8, that SQL has one character per byte. */
async function decodeNames(
  core: Core,
  { clientEncoding }: WriteStatement,
  names: readonly string[],
): Promise<ReadonlyMap<string, string> | AllwriteError> {
  const converted = clientEncoding === undefined ? undefined : await core.call('utf8_hex', [JSON.stringify(names)])
  if (converted?.error) return errorOf(converted.error)
  const decoded = typeof converted?.value === 'string' ? (parseHex(converted.value) as readonly string[]) : names
  return new Map(names.map((name, i) => [name, decoded[i] ?? name]))
}

/** Returns the prefix that messages show for a procedure, with one character per byte. */
const shownSchema = ({ encoding }: Core, { visible, schema }: Called): string =>
  visible || (encoding !== 'utf8' && /\P{ASCII}/u.test(schema)) ? '' : Buffer.from(`${schema}.`).toString('latin1')

/** Returns all procedures reachable from these names, keyed by the names that they are called by. */
async function follow(
  core: Core,
  first: readonly string[],
): Promise<ReadonlyMap<string, readonly Called[]> | AllwriteError> {
  const found = new Map<string, Called[]>()
  for (let names = first; names.length > 0 && found.size < namesMax;) {
    for (const name of names) found.set(name, [])
    const { value, error } = await core.call('describe_procedures', [asciiJson(names)])
    // Ignore other errors: the server reports an invalid name when the statement runs.
    if (error && isCancel(error)) return errorOf(error)
    const rows = typeof value === 'string' ? (parseHex(value) as readonly Called[]) : []
    for (const row of rows) found.get(row.called)?.push(row)
    names = [...new Set(rows.flatMap((row) => controlOf(row).calls))].filter((name) => !found.has(name))
  }
  return found
}

const controlOf = ({ source }: Called): TransactionControl => readTransactionControl(source ?? '')

const lastPart = /(?:"(?:[^"]|"")*"|[^."]*)$/

const variantSchemasMax = 3
const variantInSql = new RegExp(`${copySchemaPrefix}\\d+((?:_\\d+)*)\\.`)

/**
 * Returns the suffix of the copies' schemas. If the search_path leads a procedure's calls into other schemas, its copy
 * names these, so sessions with other paths need other copies. If they still share one, `allwrite.check_call()` notices.
 */
function variantOf(found: ReadonlyMap<string, readonly Called[]>, { instrumentedAs }: WriteStatement): string {
  if (instrumentedAs !== undefined) return variantInSql.exec(instrumentedAs)?.[1] ?? ''
  const others = [...found.values()].flat().flatMap((caller) => {
    const unqualified = controlOf(caller).calls.filter((called) => lastPart.exec(called)?.[0] === called)
    return unqualified
      .flatMap((called) => found.get(called)?.[0]?.namespace ?? [])
      .filter((oid) => oid !== caller.namespace)
  })
  const newest = [...new Set(others)].toSorted((a, b) => Number(b) - Number(a)).slice(0, variantSchemasMax)
  return newest.map((oid) => `_${oid}`).join('')
}

/** One session's state for procedures. */
export interface ProcedureSession {
  readonly core: Core
  readonly services: ProcedureServices
  /**
   * Maps the schema of each instrumented copy to the prefix shown to the client: either nothing, or the original
   * schema's name and a dot.
   */
  readonly shownSchemas: Map<string, string>
}

/**
 * Creates the instrumented copies that a statement needs.
 * @returns the SQL rewritten to call them; undefined if the statement ends no transactions after all, or if its
 * procedures cannot be copied; an error if the client cancelled, or if a prepared statement would run outdated copies
 * @param isPrepared true if the statement was already prepared with the copies' names, whatever the procedures do now
 * @throws as Core.exchange, or the server's error for creating a copy
 */
export async function instrumentStatement(
  { core, services, shownSchemas }: ProcedureSession,
  statement: WriteStatement,
  isPrepared = false,
): Promise<string | undefined | AllwriteError> {
  const { tag, text } = statement
  const code = tag === 'DO' ? codeIn(text) : undefined
  const own = code === undefined ? undefined : readTransactionControl(code)
  const name = code === undefined ? nameCalled(text) : undefined
  const decoded = await decodeNames(core, statement, own?.calls ?? (name === undefined ? [] : [name]))
  if (decoded instanceof AllwriteError) return decoded
  const found = await follow(core, [...decoded.values()])
  if (found instanceof AllwriteError) return found
  const bodies = new Map([...found].map(([called, rows]) => [called, rows.map(controlOf)]))
  const ending = isPrepared ? new Set(found.keys()) : findTransactionEndingProcedures(bodies, (called) => called)
  if (own ? !own.ends && ending.size === 0 : name === undefined || !ending.has(decoded.get(name) ?? name))
    return undefined
  // All sessions share the copies, but a transaction may see its own uncommitted procedures, or an old snapshot.
  const hasSnapshot = core.state === 'implicit' || core.state === 'explicit'
  if (hasSnapshot && !(await services.areCurrent([...found.values()].flat())))
    return isPrepared ? changedProcedureError() : undefined
  const variant = variantOf(found, statement)
  const schemaOf = ({ namespace }: Called): string => `${copySchemaPrefix}${namespace}${variant}`
  const copyOf = (called: string, key = called): CalledCopy | undefined => {
    const row = ending.has(key) ? found.get(key)?.[0] : undefined
    return row && { schema: schemaOf(row), name: `${schemaOf(row)}.${lastPart.exec(called)?.[0] ?? ''}` }
  }
  /** Like `copyOf`, for a name in the client's SQL. */
  const renamed = (called: string): CalledCopy | undefined => copyOf(called, decoded.get(called))
  if ([...ending].some((called) => found.get(called)?.[0]?.isAmbiguous)) return ambiguousNameError()
  const outdated = name === undefined ? undefined : await checkPreparedCall(core, statement, name, renamed(name))
  if (outdated) return outdated
  for (const called of ending) {
    // Also copy overloads that end no transactions, because the server chooses by the arguments.
    for (const row of found.get(called) ?? []) {
      shownSchemas.set(schemaOf(row), shownSchema(core, row))
      const source = row.source && instrumentBody(row.source, copyOf)
      if (!(await services.renewCopy({ ...row, schema: schemaOf(row), source }))) return lockedCopyError(called)
    }
  }
  const refreshed = hasSnapshot ? await core.call('refresh_catalog_cache', []) : undefined
  if (refreshed?.error) return errorOf(refreshed.error)
  if (code !== undefined) return rejectEscapes(core, text, code) ?? doBlock(instrumentBody(code, renamed))
  return name === undefined ? undefined : renameCall(text, renamed(name)?.name ?? name)
}

/**
 * Returns an error if a prepared CALL names a copy that its original name no longer leads to.
 * @param current the copy that the name leads to now
 */
async function checkPreparedCall(
  core: Core,
  { instrumentedAs }: WriteStatement,
  name: string,
  current: CalledCopy | undefined,
): Promise<AllwriteError | undefined> {
  if (instrumentedAs === undefined) return undefined
  if (current) return current.name === nameCalled(instrumentedAs) ? undefined : otherSchemaError()
  const { error } = await core.call('reject_missing_procedure', [name])
  return error && errorOf(error)
}

const nonAscii = (text: string): string => text.replaceAll(/\p{ASCII}/gu, '')

/** The parser has replaced the escapes in a DO block's literal with characters that are not in the client's encoding. */
const rejectEscapes = (core: Core, text: string, code: string): AllwriteError | undefined =>
  nonAscii(text).includes(nonAscii(code)) ? undefined : rejectIfConverted(core, code)

const ambiguousNameError = (): AllwriteError =>
  new AllwriteError(
    'unsupported',
    'cannot call a procedure that ends transactions and has overloads in other schemas',
    {
      hint: 'Qualify its name with the schema.',
    },
  )

const lockedCopyError = (called: string): AllwriteError =>
  new AllwriteError('unavailable', `cannot call procedure ${called} while another transaction is dropping it`, {
    sqlState: '55P03',
    hint: 'Retry when that transaction has ended.',
  })

const otherSchemaError = (): AllwriteError =>
  new AllwriteError(
    'unsupported',
    'cannot run a prepared call of a procedure that ends transactions under another search path',
    {
      hint: 'Qualify its name with the schema, or do not prepare the call.',
    },
  )

const changedProcedureError = (): AllwriteError =>
  new AllwriteError('unsupported', 'cannot run a prepared call of a procedure that changed during this transaction', {
    hint: 'Prepare the statement again, or run it in a new transaction.',
  })

function codeIn(text: string): string | undefined {
  const parsed = parse(text)
  const piece = parsed.kind === 'statements' ? parsed.pieces[0] : undefined
  return piece?.type === 'DoStmt' ? codeOfDo(piece.body) : undefined
}

const copyInMessage = new RegExp(`"?(${copySchemaPrefix}[\\d_]+)"?\\.`, 'g')
/** Matches a CONTEXT field up to the line of the agent's commit trigger. */
const atCommit = /^W[^]*?PL\/pgSQL function (?:"?allwrite"?\.)?"?allwrite_at_commit"?\(\)[^\n]*(?:\n|$)/

/** Rewrites a server error or notice to hide the instrumented copies. `schemas` has the prefixes to show. */
export function hideInstrumentedCopies(frame: Buffer, schemas: ReadonlyMap<string, string>): Buffer {
  if (schemas.size === 0 || !frame.includes('allwrite')) return frame
  const body = frame
    .toString('latin1', 5)
    .split('\0')
    .flatMap((field) => {
      if (!/^[MDHWq]/.test(field)) return [field]
      const shown = field
        .replace(atCommit, 'W')
        .replace(copyInMessage, (whole, schema: string) => schemas.get(schema) ?? whole)
      return shown === 'W' ? [] : [shown.replace(/\n$/, '')]
    })
    .join('\0')
  const whole = Buffer.concat([frame.subarray(0, 5), Buffer.from(body, 'latin1')])
  whole.writeUInt32BE(whole.length - 1, 1)
  return whole
}
