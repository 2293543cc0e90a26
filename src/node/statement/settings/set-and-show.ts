/**
 * Classifies SET, RESET and SHOW. Clients may not change settings that would disable capture or the read-only guard, or
 * make the server interpret a statement differently from the classifier.
 *
 * @module
 */
import type { ClassifiedStatement, RejectedStatement, SettingStatement, TransactionModes } from '../contract.ts'
import { invalidValue } from './allwrite-settings.ts'
import { refuse } from '../unsupported.ts'
import { ownRoles } from '../targets.ts'
import { isIsolation, transactionModes } from '../transaction.ts'
import { booleanWord, constant, list, text, tree } from '../../parser/tree.ts'
import type { Tree } from '../../parser/tree.ts'

const guard = 'default_transaction_read_only'

const settingHints: Readonly<Record<string, string>> = {
  session_replication_role: 'Use SET in the session or function that needs it.',
  event_triggers: 'To disable an event trigger of your own, use ALTER EVENT TRIGGER … DISABLE.',
}

/** Settings refused whatever the value; the reason is the DETAIL. */
const refusedSettings: Readonly<Record<string, string>> = {
  session_replication_role: 'It can be set only in a session or for a function.',
  event_triggers: 'DDL is captured by event triggers.',
  allow_system_table_mods: 'Changes to system tables are not replicated.',
  debug_logical_replication_streaming: 'It is reserved for the agent’s replication connection.',
  logical_decoding_work_mem: 'It is reserved for the agent’s replication connection.',
  wal_consistency_checking: 'WAL settings are managed by the agent.',
  wal_compression: 'WAL settings are managed by the agent.',
  wal_init_zero: 'WAL settings are managed by the agent.',
  wal_recycle: 'WAL settings are managed by the agent.',
  wal_skip_threshold: 'WAL settings are managed by the agent.',
  wal_sender_timeout: 'It is reserved for the agent’s replication connection.',
  commit_siblings: 'Commits are grouped by the agent.',
  commit_delay: 'Commits are grouped by the agent.',
  zero_damaged_pages: 'A damaged node must be rebuilt, not read.',
  ignore_checksum_failure: 'A damaged node must be rebuilt, not read.',
  ignore_system_indexes: 'A damaged node must be rebuilt, not read.',
}

/** The settings that a session cannot change. */
export const protectedSettings = Object.keys(refusedSettings).filter((name) => name !== 'session_replication_role')

/**
 * Client-only encodings, in which one byte of a multibyte character may look like a backslash or a letter (utils/mb).
 */
export const unsafeEncoding =
  /^(sjis|mskanji|shiftjis|win932|windows932|shiftjis2004|big5|win950|windows950|gbk|win936|windows936|uhc|win949|windows949|johab|gb18030)$/

/**
 * Returns the rejection for a setting and value, or undefined if they are allowed. Also used for start-up options and
 * for the SET clauses of functions and roles. An undefined `value` means RESET or DEFAULT, which is allowed unless the
 * setting itself is rejected.
 */
export function settingRefusal(
  name: string,
  value: string | undefined,
  source: string,
  tag: string,
  offset: number,
): RejectedStatement | undefined {
  const setting = name.toLowerCase()
  const reason = refusedSettings[setting]
  if (reason !== undefined)
    return refuse(source, tag, offset, `changing parameter "${setting}"`, {
      detail: reason,
      hint: settingHints[setting] ?? 'Leave the parameter unchanged.',
    })
  if (value === undefined) return undefined
  // Otherwise ALTER ROLE CURRENT_USER would change the agent's role.
  if ((setting === 'role' || setting === 'session_authorization') && ownRoles.has(value))
    return refuse(source, tag, offset, 'acting as the role of the agent', { hint: 'Use a role of your own.' })
  const word = value.trim().toLowerCase()
  const invalid = invalidValue(setting, word)
  if (invalid !== undefined) return { kind: 'refused', text: source, tag, offset, sqlState: '22023', ...invalid }
  if (setting === 'standard_conforming_strings' && booleanWord(word) === false)
    return refuse(source, tag, offset, 'standard_conforming_strings = off', {
      detail: 'The agent parses string literals as standard-conforming.',
      hint: "Write backslash escapes as E'…'.",
    })
  if (setting === 'client_encoding' && unsafeEncoding.test(word.replace(/[^a-z0-9]/g, '')))
    return refuse(source, tag, offset, `client_encoding "${value}"`, { hint: 'Use UTF8.' })
  return undefined
}

/**
 * Returns the rejection for a SET clause inside another statement (CREATE FUNCTION … SET, ALTER ROLE … SET), or
 * undefined.
 */
export function setClauseRefusal(
  clause: Tree,
  source: string,
  tag: string,
  offset: number,
): RejectedStatement | undefined {
  const name = text(clause['name'])
  if (name === undefined) return undefined
  if (clause['kind'] === 'VAR_SET_MULTI') return undefined
  if (clause['kind'] === 'VAR_SET_CURRENT') {
    if (name.toLowerCase() === guard)
      return refuse(source, tag, offset, `SET ${guard} FROM CURRENT`, { hint: 'Specify the value explicitly.' })
    return name.toLowerCase() in refusedSettings ? settingRefusal(name, undefined, source, tag, offset) : undefined
  }
  return settingRefusal(name, settingValue(clause), source, tag, offset)
}

function settingValue(body: Tree): string | undefined {
  const values = list(body['args']).map((item) => constant(item) ?? '')
  return values.length === 0 ? undefined : values.join(', ')
}

/** Classifies a VariableSetStmt: SET, SET LOCAL, RESET, SET TRANSACTION or SET SESSION CHARACTERISTICS. */
export function classifySet(body: Tree, source: string, offset: number): ClassifiedStatement {
  const name = (text(body['name']) ?? '').toLowerCase()
  const local = body['is_local'] === true
  const kind = text(body['kind'])
  if (kind === 'VAR_RESET_ALL')
    return setting({ text: source, tag: 'RESET', offset, action: 'reset_all', name: 'all', local })
  if (kind === 'VAR_SET_MULTI') return classifyModes(name, body, source, offset)
  const action = kind === 'VAR_RESET' ? 'reset' : 'set'
  const tag = action === 'reset' ? 'RESET' : 'SET'
  const value = settingValue(body)
  // RESET and SET … TO DEFAULT of a rejected setting have no effect, so they are allowed for pools that reset sessions.
  // A session may choose whether its own triggers fire (features/replica-role).
  if (kind === 'VAR_SET_VALUE' && name !== 'session_replication_role') {
    const refused = settingRefusal(name, value, source, tag, offset)
    if (refused !== undefined) return refused
  }
  if (name === guard && kind !== 'VAR_SET_CURRENT') {
    const readOnly = value === undefined ? undefined : booleanWord(value)
    return {
      kind: 'guard_setting',
      text: source,
      tag,
      offset,
      action: value === undefined ? 'reset' : 'set',
      name: guard,
      local,
      ...(value === undefined ? {} : { value }),
      ...(readOnly === undefined ? {} : { readOnly }),
    }
  }
  const modes = value === undefined ? undefined : modesOfSetting(name, value)
  return setting({
    text: source,
    tag,
    offset,
    action,
    name,
    local,
    ...(value === undefined ? {} : { value }),
    ...(modes === undefined ? {} : { modes }),
  })
}

/** Returns the transaction mode that a setting stands for, if it does. */
function modesOfSetting(name: string, value: string): TransactionModes | undefined {
  const level = value.toLowerCase()
  if (name === 'transaction_isolation') return isIsolation(level) ? { isolation: level } : undefined
  const flag = booleanWord(value)
  if (flag === undefined) return undefined
  if (name === 'transaction_read_only') return { readOnly: flag }
  return name === 'transaction_deferrable' ? { deferrable: flag } : undefined
}

function setting(fields: Omit<SettingStatement, 'kind' | 'scope'>): SettingStatement {
  const transaction =
    fields.local ||
    fields.action === 'transaction' ||
    fields.action === 'constraints' ||
    /^transaction_(?:isolation|read_only|deferrable)$/.test(fields.name)
  return { kind: 'setting', scope: transaction ? 'transaction' : 'session', ...fields }
}

/**
 * Classifies SET TRANSACTION (including SNAPSHOT) and SET SESSION CHARACTERISTICS. In the latter, READ ONLY and READ
 * WRITE affect the guard.
 */
function classifyModes(name: string, body: Tree, source: string, offset: number): ClassifiedStatement {
  const modes = transactionModes(body['args'])
  const common = { tag: 'SET', offset, local: false }
  if (name !== 'session characteristics')
    return setting({ ...common, text: source, action: 'transaction', name: 'transaction', modes })
  if (modes.readOnly === undefined)
    return setting({ ...common, text: source, action: 'characteristics', name: 'characteristics', modes })
  const { readOnly } = modes
  return {
    kind: 'guard_setting',
    ...common,
    text: source,
    action: 'set',
    name: guard,
    readOnly,
    value: readOnly ? 'on' : 'off',
  }
}

/** Classifies a VariableShowStmt. */
export function classifyShow(body: Tree, source: string, offset: number): ClassifiedStatement {
  const name = (text(body['name']) ?? '').toLowerCase()
  if (name === guard || name === 'transaction_read_only')
    return { kind: 'guard_setting', text: source, tag: 'SHOW', offset, action: 'show', name, local: false }
  return setting({ text: source, tag: 'SHOW', offset, action: 'show', name, local: false })
}

/** Classifies SET CONSTRAINTS. */
export function classifyConstraints(source: string, offset: number): ClassifiedStatement {
  return setting({
    text: source,
    tag: 'SET CONSTRAINTS',
    offset,
    action: 'constraints',
    name: 'constraints',
    local: true,
  })
}

/** Returns the SET clauses in an option list, such as that of a function or procedure. */
export function findSetClauses(options: unknown): readonly Tree[] {
  return list(options)
    .map((item) => tree(tree(item)['DefElem']))
    .filter((option) => option['defname'] === 'set')
    .map((option) => tree(tree(option['arg'])['VariableSetStmt']))
}
