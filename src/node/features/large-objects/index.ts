/**
 * Replicated large objects (ADR 65). The objects stay in PostgreSQL's catalogs and are read by the built-in functions.
 * The functions that write are replaced (functions.sql), and their changes are replicated as ordinary rows (schema.sql).
 *
 * @module
 */
import { catalogWritePlan, changeField, moveBuiltinSql, sqlFile, type Feature, type Plan } from '../../feature-api.ts'

const replacedBuiltins = [
  ['lo_creat', 'integer'],
  ['lo_create', 'oid'],
  ['lo_from_bytea', 'oid, bytea'],
  ['lo_import', 'text'],
  ['lo_import', 'text, oid'],
  ['lo_open', 'oid, integer'],
  ['lo_put', 'oid, bigint, bytea'],
  ['lo_truncate', 'integer, integer'],
  ['lo_truncate64', 'integer, bigint'],
  ['lo_unlink', 'oid'],
  ['lowrite', 'integer, bytea'],
] as const

/** Constants of PostgreSQL: LOBLKSIZE, and the mode bit INV_WRITE. */
const constants = { pageBytes: '2048', writeMode: '131072' }

/** A replacement has the OID of its built-in plus this. The sum fits in a signed integer, as drivers require. */
const fixedOidBase = 2_147_470_000

/** The OIDs of the functions that drivers call through the fast-path protocol. */
const fastPathOids: ReadonlySet<number> = new Set([
  ...Object.values({ lo_close: 953, loread: 954, lo_lseek: 956, lo_tell: 958, lo_lseek64: 3170, lo_tell64: 3171 }),
  ...Object.values({
    lo_create: 715,
    lo_open: 952,
    lowrite: 955,
    lo_creat: 957,
    lo_unlink: 964,
    lo_truncate: 1004,
    lo_truncate64: 3172,
  }).map((builtin) => fixedOidBase + builtin),
])

const planOfCall = (oid: number): Plan | undefined => (fastPathOids.has(oid) ? catalogWritePlan : undefined)

const replacements = [...replacedBuiltins.map(([name]) => name), String.raw`allwrite"?\."?open_for_writing`].join('|')
/** Matches a CONTEXT up to the outermost replacement. The replacements call no user code. */
const ownContext = new RegExp(String.raw`^(?:[^]*\n)?(?:PL/pgSQL|SQL) function "?(?:${replacements})"?[( ].*\n?`)

/** Removes the replacements from an error's CONTEXT, because built-in functions do not appear there. */
const editError = (frame: Buffer): Buffer => changeField(frame, 'W', (context) => context.replace(ownContext, ''))

export const largeObjects: Feature = {
  builtinSql: replacedBuiltins.map(([name, args]) => moveBuiltinSql(name, args)).join(''),
  sql: [
    sqlFile('features/large-objects/schema.sql'),
    sqlFile('features/large-objects/streaming.sql'),
    sqlFile('features/large-objects/capture.sql'),
    sqlFile('features/large-objects/functions.sql', { ...constants, fixedOidBase }),
  ].join(''),
  inThread: () => ({ session: () => ({ editError, planOfCall }) }),
}
