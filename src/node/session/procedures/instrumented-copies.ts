/**
 * Creates an instrumented copy (*twin*) of each procedure that a CALL or DO block runs and that ends transactions. The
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
import type { Core } from '../core.ts'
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
  readonly version: string
  readonly language: string
  readonly source: string
  /** Quoted where needed. */
  readonly schema: string
  readonly namespace: string
  /** The schema is in the search_path. */
  readonly visible: boolean
}

/** The maximum number of procedure names to follow in the call graph. */
const namesMax = 1_000

/** Returns all procedures reachable from these names, keyed by the names that they are called by. */
async function follow(
  core: Core,
  first: readonly string[],
): Promise<ReadonlyMap<string, readonly Called[]> | AllwriteError> {
  const found = new Map<string, Called[]>()
  for (let names = first; names.length > 0 && found.size < namesMax;) {
    for (const name of names) found.set(name, [])
    const { value, error } = await core.call('procedures_called', [JSON.stringify(names)])
    // Ignore other errors: the server reports an invalid name when the statement runs.
    if (error && isCancel(error)) return errorOf(error)
    const rows = typeof value === 'string' ? (JSON.parse(value) as readonly Called[]) : []
    for (const row of rows) found.get(row.called)?.push(row)
    names = [...new Set(rows.flatMap((row) => controlOf(row).calls))].filter((name) => !found.has(name))
  }
  return found
}

const controlOf = ({ language, source }: Called): TransactionControl =>
  language === 'plpgsql' ? readTransactionControl(source) : { ends: false, calls: [] }

const lastPart = /(?:"(?:[^"]|"")*"|[^."]*)$/

const copyName = ({ called, namespace }: Called): string =>
  `${copySchemaPrefix}${namespace}.${lastPart.exec(called)?.[0] ?? ''}`

function copyOf(overloads: readonly Called[]): CalledCopy | undefined {
  const sorted = overloads.toSorted((a, b) => Number(a.oid) - Number(b.oid))
  return (
    sorted[0] && {
      name: copyName(sorted[0]),
      versions: sorted.map(({ oid, version }) => `${oid}:${version}`).join(' '),
    }
  )
}

/** Maps the schema of each instrumented copy to that of its original. */
export type OriginalSchemas = Map<string, Pick<Called, 'schema' | 'visible'>>

/** One session's state for procedures. */
export interface ProcedureSession {
  readonly core: Core
  readonly services: ProcedureServices
  readonly originalSchemas: OriginalSchemas
}

/**
 * Creates the instrumented copies that a statement needs.
 * @returns the SQL rewritten to call them; undefined if the statement ends no transactions after all, or if its
 * procedures cannot be copied; an error if the client cancelled, or if a prepared statement would run outdated copies
 * @param isPrepared true if the statement was already prepared with the copies' names, whatever the procedures do now
 * @throws as Core.exchange, or the server's error for creating a copy
 */
export async function instrumentStatement(
  session: ProcedureSession,
  statement: WriteStatement,
  isPrepared = false,
): Promise<string | undefined | AllwriteError> {
  const { core, services, originalSchemas } = session
  const { tag, text } = statement
  const code = tag === 'DO' ? codeIn(text) : undefined
  const own = code === undefined ? undefined : readTransactionControl(code)
  const name = code === undefined ? nameCalled(text) : undefined
  const found = await follow(core, own?.calls ?? (name === undefined ? [] : [name]))
  if (found instanceof AllwriteError) return found
  const bodies = new Map([...found].map(([called, rows]) => [called, rows.map(controlOf)]))
  const ending = isPrepared ? new Set(found.keys()) : findTransactionEndingProcedures(bodies, (called) => called)
  if (own ? !own.ends && ending.size === 0 : name === undefined || !ending.has(name)) return undefined
  // All sessions share the copies, but a transaction may see its own uncommitted procedures, or an old snapshot.
  const hasSnapshot = core.state === 'implicit' || core.state === 'explicit'
  if (hasSnapshot && !(await services.areCurrent([...found.values()].flat())))
    return isPrepared ? changedProcedureError() : undefined
  const renamed = (called: string): CalledCopy | undefined =>
    ending.has(called) ? copyOf(found.get(called) ?? []) : undefined
  if (name !== undefined && (await callsOtherSchema(session, statement, found.get(name) ?? [])))
    return otherSchemaError()
  for (const called of ending) {
    // Also copy overloads that end no transactions, because the server chooses by the arguments.
    for (const row of found.get(called) ?? []) {
      originalSchemas.set(`${copySchemaPrefix}${row.namespace}`, { schema: row.schema, visible: row.visible })
      const source = row.language === 'plpgsql' ? instrumentBody(row.source, renamed) : null
      await services.createInstrumentedCopy(row.oid, source)
    }
  }
  const refreshed = hasSnapshot ? await core.call('refresh_catalog_cache', []) : undefined
  if (refreshed?.error) return errorOf(refreshed.error)
  if (code !== undefined) return doBlock(instrumentBody(code, renamed))
  return name === undefined ? undefined : renameCall(text, renamed(name)?.name ?? name)
}

/**
 * Returns true if a prepared CALL names a copy that the search path no longer leads to.
 * @param current the procedures that its original name has now
 */
async function callsOtherSchema(
  { core, originalSchemas }: ProcedureSession,
  { instrumentedAs }: WriteStatement,
  [current]: readonly Called[],
): Promise<boolean> {
  const copy = instrumentedAs && nameCalled(instrumentedAs)
  if (!copy) return false
  if (current) return copyName(current) !== copy
  // If the procedure was dropped, the server reports that.
  const original = copy.replace(/^[^.]*/, (schema) => originalSchemas.get(schema)?.schema ?? schema)
  const found = await follow(core, [original])
  return found instanceof AllwriteError || found.get(original)?.length !== 0
}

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

const copyInMessage = new RegExp(`"?(${copySchemaPrefix}\\d+)"?\\.`, 'g')
/** Matches a CONTEXT field up to the line of the agent's commit trigger. */
const atCommit = /^W[^]*?PL\/pgSQL function (?:"?allwrite"?\.)?"?allwrite_at_commit"?\(\)[^\n]*(?:\n|$)/

/** Rewrites a server error or notice to hide the instrumented copies. */
export function hideInstrumentedCopies(frame: Buffer, schemas: OriginalSchemas): Buffer {
  if (schemas.size === 0 || !frame.includes('allwrite')) return frame
  const shownPrefix = (whole: string, copySchema: string): string => {
    const original = schemas.get(copySchema)
    if (original === undefined) return whole
    return original.visible ? '' : `${original.schema}.`
  }
  const body = frame
    .toString('latin1', 5)
    .split('\0')
    .flatMap((field) => {
      if (!/^[MDHWq]/.test(field)) return [field]
      const shown = field.replace(atCommit, 'W').replace(copyInMessage, shownPrefix)
      return shown === 'W' ? [] : [shown.replace(/\n$/, '')]
    })
    .join('\0')
  const whole = Buffer.concat([frame.subarray(0, 5), Buffer.from(body, 'latin1')])
  whole.writeUInt32BE(whole.length - 1, 1)
  return whole
}
