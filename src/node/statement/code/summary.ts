/**
 * Summarizes what code does by itself, for the search in reach.ts.
 *
 * @module
 */
import type { Reach } from '../contract.ts'

/** In place of a name, stands for code that is known only at run time. */
export const anyCode = ''

/** In place of a name, stands for the functions of operators, casts and types, which run although a statement does not name them. No name has a NUL. */
export const implicitCode = '\0implicit'
/** The same for the functions of event triggers. */
export const eventTriggers = '\0events'

/** What code does by itself, and the names of the objects that it may use. */
export interface CodeSummary extends Readonly<Record<keyof Reach, boolean>> {
  readonly names: ReadonlySet<string>
}

/** Functions that act outside the database. The cached catalog lacks those of an extension that the transaction has created. */
const externalName =
  /^(?:dblink(?:_exec|_send_query|_open)?|lo_export|pg_logical_slot_get_(?:binary_)?changes|pg_file_(?:write|rename|unlink))$/
/** The words with which code runs SQL that it has computed. */
const dynamicName = /^(?:execute|query_to_xml.*|ts_stat|ts_rewrite|crosstab\d?|connectby|xpath_table)$/
/** The first words of the commands that fire event triggers. */
const commandName = /^(?:create|alter|drop|comment|grant|revoke|refresh|reindex|import|security)$/
/** A comment or a message, such as "copy the row to the archive", names no file. */
const serverCopy = /\bcopy\b[^;]*\b(?:to\s*(?:e?'|u&'|[$%"]|--|\/\*)|(?:to|from)\s+program\b)/i
export const conditionalUpsert = /\bdo\s+update\b[^;]*\bwhere\b/i
const weakLock = /\bin\s+(?:row\s+(?:share|exclusive)|share\s+update\s+exclusive)\s+mode\b/i
export const lockingCode =
  /\bfor\s+(?:no\s+key\s+update|update|key\s+share|share)\b|\block\s+(?:table\b|\S+\s*(?:[;,']|in\b|nowait\b))|\bset\s+(\w+)\s*=\s*\1\s*(?:[;']|where\b|returning\b|$)/i

/** The commands and functions that can leave something in a session. */
export const sessionName =
  /^(?:(?:un)?listen|prepare|deallocate|discard|load|hold|create|temp(?:orary)?|pg_temp|pg_settings|set_config|setseed|set_limit|isn_weak|pg_(?:try_)?advisory_(?:un)?lock(?:_shared|_all)?|dblink.*|pg_replication_origin_.*|pg_create_.*_slot)$/
/** SET or RESET at the start of a statement, or after a comment. */
const settingCommand = /(?:^|;|>>|\*\/|--.*\n|\b(?:begin|then|else|loop))\s*(?:re)?set\b/i

/** Returns true if code may leave state in its session. @param source its text, unless it is one query */
export const changesSession = ({ names, actsOutside }: CodeSummary, source = ''): boolean =>
  actsOutside ||
  names.has(anyCode) ||
  names.values().some((name) => sessionName.test(name)) ||
  settingCommand.test(source)

/** Summarizes the source of a function or DO block in any language. Literals count too, because they may be run. */
export function summarizeSource(source: string): CodeSummary {
  // A dollar sign may be part of a name, or end the tag of a quote.
  const words = [/[\w\u0080-\uffff]+/g, /[\w$\u0080-\uffff]+/g].flatMap((word) => source.match(word) ?? [])
  const quoted = [...source.matchAll(/"(?=((?:[^"]|""){1,63})")/g)].map(([, name = '']) => name.replaceAll('""', '"'))
  const folded = words.map((word) => word.replaceAll(/[A-Z]+/g, (upper) => upper.toLowerCase()))
  return withKnownNames([...folded, ...quoted], {
    actsOutside: serverCopy.test(source),
    takesLocks: lockingCode.test(source),
    skipsWrites: conditionalUpsert.test(source),
    locksWeakly: weakLock.test(source),
  })
}

/** Adds the effects of the names that need no look-up. */
export function withKnownNames(found: readonly string[], own: Omit<CodeSummary, 'names' | 'computesSql'>): CodeSummary {
  const all = new Set(found.filter((name) => name !== anyCode))
  if (found.some((name) => dynamicName.test(name))) all.add(anyCode)
  if (found.some((name) => commandName.test(name))) all.add(eventTriggers)
  return {
    ...own,
    names: all,
    computesSql: all.has(anyCode),
    skipsWrites: own.skipsWrites || all.has(anyCode),
    actsOutside: own.actsOutside || found.some((name) => externalName.test(name)),
  }
}
