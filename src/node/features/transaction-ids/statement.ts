/**
 * Rewrites conditions such as `tx < pg_snapshot_xmin(pg_current_snapshot())`. The built-in function is cheap enough to
 * call for each row, but Allwrite's replacement reads the nodes' open IDs (schema.sql). If a statement passes
 * its result to another function, the call is therefore wrapped in a subquery, which runs once.
 *
 * @module
 */
import { tokens, type Token } from '../../feature-api.ts'

const snapshot = /^(pg|txid)_current_snapshot$/i
/** The functions that take a snapshot. In other places, such as FROM, a subquery would change the column names. */
const takes = /^(pg_snapshot_(xmin|xmax)|pg_visible_in_snapshot|txid_snapshot_(xmin|xmax)|txid_visible_in_snapshot)$/i

/** A cheap check that rules out most SQL. */
export const mayCallCurrentSnapshot = (sql: string): boolean => /_current_snapshot/i.test(sql)

/** Wraps the snapshot calls in subqueries. @param sql one SELECT, INSERT, UPDATE or DELETE */
export function withOneSnapshot(sql: string): string {
  const all = tokens(sql)
  const utf8 = Buffer.from(sql)
  let [out, at] = ['', 0]
  for (const [index, token] of all.entries()) {
    if (!snapshot.test(token.text) || all[index + 1]?.text !== '(' || all[index + 2]?.text !== ')') continue
    const first = all[index - 1]?.text === '.' ? index - 2 : index
    if (!takes.test(calledAround(all, first)?.text ?? '')) continue
    const [start, end] = [all[first]?.start ?? 0, all[index + 2]?.end ?? 0]
    out += `${utf8.toString('utf8', at, start)}(SELECT ${utf8.toString('utf8', start, end)})`
    at = end
  }
  return out + utf8.toString('utf8', at)
}

/** Returns the name of the function that has an argument starting at token `first`. */
function calledAround(all: readonly Token[], first: number): Token | undefined {
  if (!/^[(,]$/.test(all[first - 1]?.text ?? '')) return undefined
  let depth = 0
  for (let index = first - 1; index > 0; index--) {
    const text = all[index]?.text
    if (text === ')') depth++
    else if (text === '(' && depth-- === 0) return all[index - 1]
  }
  return undefined
}
