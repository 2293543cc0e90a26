/**
 * The read-only guard: `default_transaction_read_only` is on outside transactions, whatever the client sets (RULES 4).
 * The session stores the client's requested value (session/transaction/read-only-setting.ts).
 *
 * @module
 */
import type { GuardSettingStatement } from '../contract.ts'

/** The setting's name. */
export const guardName = 'default_transaction_read_only'

/** Returns the value that a SET requests, or undefined if there is none or it is not a Boolean. */
export const requestedGuardValue = ({ readOnly, value = '' }: GuardSettingStatement): boolean | undefined =>
  readOnly ?? booleanOf(value)

/**
 * Returns whether a query's result may expose the guard, based on identifiers only. Literals are checked at execution,
 * because queries that differ only in literals share one classification.
 */
export const mayReadSettings = (text: string): boolean => /current_setting|pg_(?:show_all_)?settings/i.test(text)

/** Returns true if the SQL may read one of the read-only settings: by its name, by a computed name, or among all settings. */
export const mayReadAccessMode = (text: string): boolean =>
  /transaction_read_only|pg_(?:show_all_)?settings|current_setting"?\s*\((?!\s*'[\w.]+'(?:::text)?\s*[,)])/i.test(text)

/** Parses a Boolean like PostgreSQL's parse_bool: case-insensitively, and accepting unique prefixes. */
export const booleanOf = (text: string): boolean | undefined => {
  const value = text.toLowerCase()
  if (value === '1' || value === 'on') return true
  if (value === '0' || value === 'of' || value === 'off') return false
  if (value === '') return undefined
  if ('true'.startsWith(value) || 'yes'.startsWith(value)) return true
  if ('false'.startsWith(value) || 'no'.startsWith(value)) return false
  return undefined
}
