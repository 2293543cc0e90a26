/**
 * The procedures that a CALL or a DO block runs, as they have to be where they end transactions: each has a *twin*, whose text opens the next
 * transaction behind each COMMIT and ROLLBACK (transaction-control.ts, features/procedures/schema.sql).
 *
 * Looked up anew for each command: a procedure that was replaced has another text, and the server compares.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { isCancel } from '../../../wire/pgwire/errors.ts'
import { errorOf } from '../../session/outside.ts'
import type { Core } from '../../session/core.ts'
import type { WriteStatement } from '../../statement/contract.ts'
import { parse } from '../../statement/parser.ts'
import {
  codeOfDo,
  doBlock,
  endingNames,
  nameCalled,
  readControl,
  renameCall,
  twinBody,
  type TransactionControl,
} from './transaction-control.ts'
import { twinSchemaPrefix } from './sql.ts'

/** A row of `allwrite.procedures_called()`. */
interface Called {
  /** The name as it was written. */
  readonly called: string
  readonly oid: string
  readonly language: string
  readonly source: string
  /** Quoted where needed. */
  readonly schema: string
  readonly namespace: string
  /** The schema is in the search_path. */
  readonly visible: boolean
}

/** Beyond it a procedure calls too many others to be followed, names. */
const namesMax = 1_000

/** All that is called from here on, by the names that it is called by. */
async function follow(
  core: Core,
  first: readonly string[],
): Promise<ReadonlyMap<string, readonly Called[]> | AllwriteError> {
  const found = new Map<string, Called[]>()
  for (let names = first; names.length > 0 && found.size < namesMax;) {
    for (const name of names) found.set(name, [])
    const { value, error } = await core.call(core.options.functions.proceduresCalled, [JSON.stringify(names)])
    // Of a name that is wrong the server tells when the statement runs.
    if (error && isCancel(error)) return errorOf(error)
    const rows = typeof value === 'string' ? (JSON.parse(value) as readonly Called[]) : []
    for (const row of rows) found.get(row.called)?.push(row)
    names = [...new Set(rows.flatMap((row) => controlOf(row).calls))].filter((name) => !found.has(name))
  }
  return found
}

const controlOf = ({ language, source }: Called): TransactionControl =>
  language === 'plpgsql' ? readControl(source) : { ends: false, calls: [] }

const lastPart = /(?:"(?:[^"]|"")*"|[^."]*)$/

const twinName = ({ called, namespace }: Called): string =>
  `${twinSchemaPrefix}${namespace}.${lastPart.exec(called)?.[0] ?? ''}`

/**
 * Makes the twins that a statement needs.
 * @returns its text with their names; undefined: it ends no transactions after all; an error: the client has cancelled it
 * @param isPrepared it has the names of twins already, whatever their procedures do now
 * @throws as Core.exchange; what the server says to a twin
 */
export async function textWithTwins(
  core: Core,
  { tag, text }: WriteStatement,
  isPrepared = false,
): Promise<string | undefined | AllwriteError> {
  const code = tag === 'DO' ? codeIn(text) : undefined
  const own = code === undefined ? undefined : readControl(code)
  const name = code === undefined ? nameCalled(text) : undefined
  const found = await follow(core, own?.calls ?? (name === undefined ? [] : [name]))
  if (found instanceof AllwriteError) return found
  const bodies = new Map([...found].map(([called, rows]) => [called, rows.map(controlOf)]))
  const ending = isPrepared ? new Set(found.keys()) : endingNames(bodies, (called) => called)
  if (own ? !own.ends && ending.size === 0 : name === undefined || !ending.has(name)) return undefined
  const renamed = (called: string): string | undefined => {
    const [first] = found.get(called) ?? []
    return first && ending.has(called) ? twinName(first) : undefined
  }
  for (const called of ending) {
    // With those of the same name that end none: the server chooses by the arguments.
    for (const row of found.get(called) ?? []) {
      core.shownSchemas.set(`${twinSchemaPrefix}${row.namespace}`, row.visible ? '' : `${row.schema}.`)
      const source = row.language === 'plpgsql' ? twinBody(row.source, renamed) : row.source
      await core.options.procedures.makeTwin(row.oid, source)
    }
  }
  if (code !== undefined) return doBlock(twinBody(code, renamed))
  return name === undefined ? undefined : renameCall(text, renamed(name) ?? name)
}

function codeIn(text: string): string | undefined {
  const parsed = parse(text)
  const piece = parsed.kind === 'statements' ? parsed.pieces[0] : undefined
  return piece?.type === 'DoStmt' ? codeOfDo(piece.body) : undefined
}

const twinInMessage = new RegExp(`"?(${twinSchemaPrefix}\\d+)"?\\.`, 'g')
/** The line of the agent's function that a COMMIT calls; and before it, where deferred constraints are checked. */
const atCommit =
  /(SQL statement "SET CONSTRAINTS ALL IMMEDIATE"\n)?PL\/pgSQL function (?:"?allwrite"?\.)?"?allwrite_at_commit"?\(\)[^\n]*(?:\n|$)/

/** A context without what the agent does at a COMMIT; what deferred triggers say stands before it, and stays. */
function contextShown(field: string): string {
  const [line = '', check] = atCommit.exec(field) ?? []
  const at = field.indexOf(line)
  return line === '' ? field : (check ? field.slice(0, at) : 'W') + field.slice(at + line.length)
}

/** A server's error or notice as it would be without twins; `schemas` tells how the twins' are shown. */
export function withoutTwins(frame: Buffer, schemas: ReadonlyMap<string, string>): Buffer {
  if (schemas.size === 0 || !frame.includes('allwrite')) return frame
  const body = frame
    .toString('latin1', 5)
    .split('\0')
    .flatMap((field) => {
      if (!/^[MDHWq]/.test(field)) return [field]
      const shown = (field.startsWith('W') ? contextShown(field) : field).replace(
        twinInMessage,
        (whole, schema: string) => schemas.get(schema) ?? whole,
      )
      return shown === 'W' ? [] : [shown.replace(/\n$/, '')]
    })
    .join('\0')
  const whole = Buffer.concat([frame.subarray(0, 5), Buffer.from(body, 'latin1')])
  whole.writeUInt32BE(whole.length - 1, 1)
  return whole
}
