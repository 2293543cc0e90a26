/**
 * Recognizes lock-protected DDL, which PostgreSQL's table locks isolate from every transaction that it affects (ADR 8).
 * A transaction that has written the table or locked its rows blocks the DDL, and a later one sees the change. All
 * other transactions can continue.
 *
 * The check uses the SQL string, which every node runs. A keyword that matches by accident only causes an extra
 * conflict. These are deliberately excluded: changes to names, partitions, owners, triggers, policies or row identity;
 * CASCADE, which can affect objects that no transaction locks; and strings that may contain several statements.
 *
 * @module
 */
import { isRename, mayRename, parseCommand } from './renames.ts'

const commands =
  /^\s*(?:create\s+(?:table|view|sequence|(?:unique\s+)?index)|drop\s+(?:table|index)|alter\s+(?:table|sequence)|comment\s+on\s+(?:table|column|index))\s/i
/** Statements that the agent journals with a DDL command to determine the contents of existing rows after it. */
const agents =
  /^SELECT allwrite\.(?:set_missing|empty_table|compare_digest|suspend_evaluation|resume_evaluation|invalidate_constraint|block_writers)\(/

const beyondLocks =
  /\b(?:attach|cascade|cluster|concurrently|detach|identity|inherits?|logged|of|owner|partition|rename|rule|schema|security|tablespace|trigger|type|unlogged)\b|\b(?:re)?set\s*\(|;\s*\S/i

export const isLockProtected = (text: string): boolean =>
  (commands.test(text) || agents.test(text)) && !beyondLocks.test(text)

/**
 * The transactions that conflict with a schema change, in addition to those that use the tables it locked:
 * - `none`: no others.
 * - `statements`: those with a statement that was classified under the old schema and ran under the new one.
 * - `all`: all writers, because the way their rows are named, stored or identified may have changed.
 */
export type ConflictScope = 'none' | 'statements' | 'all'

/**
 * Commands on privileges, roles, comments and the contents of materialized views, which do not change what a statement
 * does.
 */
const unread =
  /^(?:grant|revoke|comment|create schema|refresh materialized view|alter default privileges|alter large object|(?:create|alter|drop) (?:publication|statistics))$/
const ofRoles = /^\s*(?:(?:create|alter|drop)\s+(?:role|user|group)|grant|revoke)\s/i
/**
 * As in PostgreSQL, the code that produced rows may change after they were written. Commands on triggers, rules and
 * policies lock their table, and CASCADE locks each table that it changes. No rows are recorded under the name of an
 * object that is altered here.
 */
const calling =
  /^(?:(?:create|drop) (?:(?:foreign )?table|(?:materialized )?view|function|procedure|aggregate|(?:event )?trigger|policy|rule|type|domain|schema|sequence|extension|operator|cast|server|user mapping)|alter (?:(?:materialized )?view|function|procedure|trigger|policy))$/
const altering = /^alter (?:domain|sequence)$/
/** Matches a command that runs partly outside its transaction, or several commands. */
const several = /\bconcurrently\b|;\s*\S/i

/** @param kind the lower-case command tag, or another kind that catalog/ddl.ts assigns */
export const conflictScopeOf = (kind: string, text: string): ConflictScope => {
  if (kind === 'statement') return ofRoles.test(text) ? 'none' : 'all'
  if (unread.test(kind)) return 'none'
  if (isLockProtected(text)) return 'statements'
  if (calling.test(kind)) return 'statements'
  // A rename locks the tables whose rows or keys contain the name (sql/ddl/changed-objects.sql), and its record also
  // has the keys of their former names (capture/schema-names.ts).
  if (isRename(text)) return 'statements'
  if (mayRename(text) && parseCommand(text) === undefined) return 'all'
  if (kind === 'alter table') return several.test(text) ? 'all' : 'statements'
  if (kind === 'alter type') return /\badd\s+value\b/i.test(text) ? 'statements' : 'all'
  return altering.test(kind) ? 'statements' : 'all'
}

const reaches = ['none', 'statements', 'all'] as const

export const widestScope = (some: ConflictScope, other: ConflictScope): ConflictScope =>
  reaches.indexOf(some) > reaches.indexOf(other) ? some : other
