/**
 * Gives a new backend the defaults with which its clients have logged in, even if ALTER ROLE … SET or ALTER DATABASE … SET has
 * changed them since. The pool passes the earlier values as start-up options, so RESET returns to them.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { poolSelect } from '../../../wire/pgwire/traces.ts'
import { firstStatementError } from '../messages/responses.ts'
import { fromHex, hexQuery } from '../messages/encoding.ts'
import type { ServerConnection } from './server-connection.ts'

const equals = 'OPERATOR(pg_catalog.=)'

/** Returns an expression for the `name=value` defaults of a role in a database. Of two with the same name, the later one applies. */
export const defaultsSql = (role: string, database: string): string =>
  `ARRAY(SELECT c FROM pg_catalog.pg_db_role_setting s, pg_catalog.unnest(s.setconfig) c
    WHERE (s.setrole ${equals} 0 OR s.setrole ${equals} ${role}) AND (s.setdatabase ${equals} 0 OR s.setdatabase ${equals} ${database})
    ORDER BY NOT s.setrole ${equals} 0, NOT s.setdatabase ${equals} 0)`

const currentDefaultsSql = `${poolSelect} pg_catalog.unnest(${defaultsSql('r.oid', 'd.oid')}) AS allwrite_default
  FROM pg_catalog.pg_roles r, pg_catalog.pg_database d
 WHERE r.rolname ${equals} SESSION_USER AND d.datname ${equals} pg_catalog.current_database()`

const resetValuesSql = `${poolSelect} pg_catalog.concat(s.name, '=', s.reset_val) AS allwrite_reset_value
  FROM pg_catalog.pg_show_all_settings() s WHERE s.context ${equals} ANY ('{user,superuser}')`

const readOnlyName = 'default_transaction_read_only'

/** These settings affect only the server's log and statistics, and most roles may not set them. Their new values apply. */
const isOfOperator = (name: string): boolean => /^(?:log_|track_|pgaudit\.|auto_explain\.)/.test(name)

type Values = ReadonlyMap<string, string>

const valuesOf = (assignments: readonly string[]): Map<string, string> =>
  new Map(
    assignments.map((text) => [text.slice(0, text.indexOf('=')).toLowerCase(), text.slice(text.indexOf('=') + 1)]),
  )

async function readValues(connection: ServerConnection, sql: string): Promise<Map<string, string>> {
  const { error, rows } = await connection.runInternal(hexQuery(sql, 1))
  if (error) throw firstStatementError(error)
  return valuesOf(rows.map(([text]) => fromHex(text ?? '') ?? ''))
}

/** Another node would fail in the same way, so the code is not `unavailable`. */
export const defaultsLostError = (detail: string): AllwriteError =>
  new AllwriteError(
    'configuration',
    'terminating connection because a new backend cannot have the defaults of its login',
    {
      sqlState: '57P01',
      detail,
      hint: 'Reconnect to get the current defaults of the role and database.',
    },
  )

const asOption = (name: string, value: string): string => `-c ${`${name}=${value}`.replaceAll(/[\s\\]/g, '\\$&')}`

/** The defaults of one pool key. */
export class LoginDefaults {
  #wanted: Values
  /** The values of the settings on the key's first backend, including those that had no default. */
  resetValues: Values | undefined
  /** The start-up options that turn the catalog's defaults into the wanted ones. They must precede the client's own. */
  options = ''

  /** @param assignments the result of {@link defaultsSql} */
  constructor(assignments: readonly string[]) {
    this.#wanted = valuesOf(assignments)
  }

  /**
   * Compares a new backend with the wanted defaults.
   * @param used the {@link options} with which it was opened
   * @returns `outdated` if it must be opened again with the new options. `adopted` if the defaults have changed before the first
   * login was complete: that login gets the new ones, and later logins must not use this key.
   * @throws ConnectionLost; AllwriteError if no backend can have the wanted defaults
   */
  async check(connection: ServerConnection, used: string): Promise<'equal' | 'outdated' | 'adopted'> {
    const current = await readValues(connection, currentDefaultsSql)
    if (this.resetValues !== undefined) {
      this.options = this.#changedNames(current)
        .map((name) => asOption(name, this.#valueAtLogin(name)))
        .join(' ')
      return this.options === used ? 'equal' : 'outdated'
    }
    const values = await readValues(connection, resetValuesSql)
    if (this.resetValues !== undefined) return this.check(connection, used)
    // The backend's own value is the agent's read-only guard.
    this.resetValues = values.set(readOnlyName, connection.reported.get(readOnlyName) ?? 'off').set('role', 'none')
    const isEqual = this.#changedNames(current).length === 0
    this.#wanted = current
    return isEqual ? 'equal' : 'adopted'
  }

  #changedNames(current: Values): string[] {
    const names = new Set([...this.#wanted.keys(), ...current.keys()])
    return [...names].filter((name) => this.#wanted.get(name) !== current.get(name) && !isOfOperator(name)).sort()
  }

  #valueAtLogin(name: string): string {
    const value = this.#wanted.get(name) ?? this.resetValues?.get(name)
    // For Allwrite's own settings, an empty value means the default.
    if (value !== undefined || /^(?:allwrite|aws_lambda)\./.test(name)) return value ?? ''
    throw defaultsLostError(`The setting "${name}" was not defined at its login.`)
  }
}
