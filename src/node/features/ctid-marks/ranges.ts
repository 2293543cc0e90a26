/**
 * Makes a session remember the server on which it has first used a range of ctids. Another server then rejects its
 * bounds, which would skip some rows and repeat others (schema.sql).
 *
 * @module
 */
import { longTextMin } from '../../../wire/sql-length.ts'
import {
  blankLiterals,
  names,
  parse,
  some,
  tree,
  type ClassifiedStatement,
  type SessionHandle,
  type SessionHooks,
  type Tree,
} from '../../feature-api.ts'

const isCtid = (node: unknown): boolean => names(tree(tree(node)['ColumnRef'])['fields']).at(-1) === 'ctid'

const isRange = ({ name, lexpr, rexpr }: Tree): boolean =>
  /^[<>]=?$|BETWEEN/.test(names(name).at(-1) ?? '') && isCtid(lexpr) !== isCtid(rexpr)

function hasRange({ text }: ClassifiedStatement): boolean {
  if (!/ctid/i.test(text)) return false
  // Megabytes of literals may contain these letters by chance, and would take seconds to parse.
  const code = blankLiterals(text)?.key ?? text
  if (!/ctid/i.test(code) || !/[<>]|between/i.test(code)) return false
  // Assume the worst, because a parse would stall the thread's other sessions.
  if (text.length >= longTextMin) return true
  const parsed = parse(text)
  return parsed.kind === 'statements' && some(parsed.pieces[0]?.node, (node) => isRange(tree(node['A_Expr'])))
}

/** Caches the results, because prepared statements run repeatedly. */
const known = new WeakMap<ClassifiedStatement, boolean>()

const usesRange = (statement: ClassifiedStatement | undefined): boolean =>
  (statement?.kind === 'readOnly' || statement?.kind === 'write') && known.getOrInsertComputed(statement, hasRange)

export const rangeHooks = (session: SessionHandle): SessionHooks => ({
  delays: usesRange,
  async beforeStatements(plans) {
    if (!plans.some(({ statement }) => usesRange(statement))) return undefined
    session.out.report({ change: 'setting allwrite.ctid_server' })
    const note = async (): Promise<void> => void (await session.call('note_ctid_range', []))
    // A rollback would undo the setting.
    if (session.state === 'idle') await note()
    else session.work.cleanUp ??= note
    return undefined
  },
})
