/**
 * Connections to the source and to the cluster, which reconnect and retry after a transient failure.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { AllwriteError } from '../core/errors.ts'
import { connect, settingsSql } from '../wire/libpq/connect.ts'
import type { Conninfo } from '../wire/libpq/conninfo.ts'

/** With the delays below, the attempts span about two minutes, which is enough for a restart of a whole cluster. */
const attemptsMax = 35
const delayMsMax = 4_000

export interface Server {
  /** Names the server in messages. */
  readonly label: 'the source' | 'the cluster'
  readonly conninfo: Conninfo
}

export interface Connection extends AsyncDisposable {
  /**
   * Runs `work`, and repeats it on a new connection after a transient failure. It must therefore be safe to repeat even
   * if its last COMMIT succeeded. Any failure closes the connection, which rolls back its transaction.
   */
  use<Result>(work: (client: pg.Client) => Promise<Result>): Promise<Result>
  /** Runs one statement like `use`, and returns its rows. */
  query<Row extends pg.QueryResultRow>(sql: string, values?: readonly unknown[]): Promise<Row[]>
}

const timeouts = ['statement_timeout', 'lock_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout']
const transactionTimeoutSince = 170_000

/**
 * Overrides the defaults of the role and the database. Without row security, a policy causes an error instead of hiding rows. The time
 * zone stays, because constraints, indexes and generated columns can depend on it.
 */
const sessionSql = `${settingsSql}; RESET timezone; SET default_transaction_read_only = off; SET row_security = off;
  SET default_transaction_isolation = 'read committed'; SET xmloption = content; SET standard_conforming_strings = on;
  SET array_nulls = on; SET transform_null_equals = off; SET quote_all_identifiers = off`

/** Keeps later statements out of the server's log, because they have passwords. It needs a superuser. */
export const withoutLogging = (scope: 'LOCAL' | 'SESSION'): string =>
  [
    'log_statement = none',
    'log_min_error_statement = panic',
    'log_min_duration_statement = -1',
    'log_min_duration_sample = -1',
  ]
    .map((setting) => `SET ${scope} ${setting}`)
    .join('; ')

const fieldsOf = (thrown: unknown) => thrown as Partial<Record<'code' | 'message' | 'detail' | 'hint', string>>

/** Converts an error of the driver. One without a SQLSTATE means that the connection has failed. */
export function serverError({ label }: Server, thrown: unknown): Error {
  if (thrown instanceof AllwriteError || thrown instanceof TypeError) return thrown
  const { code = '', message, detail, hint } = fieldsOf(thrown)
  const sqlState = /^[0-9A-Z]{5}$/.test(code) && !/^E[A-Z]+$/.test(code) ? code : '08006'
  return new AllwriteError('postgres', `${label}: ${message || code}`, { sqlState, detail, hint, cause: thrown })
}

const isTransient = (error: Error): boolean =>
  error instanceof AllwriteError && /^(?:08(?!P01|001)|57P0[123]|40001|40P01|53300)/.test(error.sqlState)

/** Opens a connection that is not retried. The caller must end it. */
export async function openClient(server: Server, database: string, replication = false): Promise<pg.Client> {
  const conninfo = { ...server.conninfo, database }
  const { client } = await connect({ conninfo, name: 'allwrite import', replication }).catch((thrown: unknown) => {
    throw serverError(server, thrown)
  })
  try {
    const { rows } = await client.query<{ server_version_num: string }>('SHOW server_version_num')
    const isRecent = Number(rows[0]?.server_version_num) >= transactionTimeoutSince
    const disabled = [...timeouts, ...(isRecent ? ['transaction_timeout'] : [])].map((name) => `SET ${name} = 0`)
    await client.query([...disabled, ...(replication ? [] : [sessionSql])].join('; '))
    return client
  } catch (thrown) {
    await client.end()
    throw serverError(server, thrown)
  }
}

/** Returns a connection that opens when it is first used. It runs one `use` at a time, so callers must not overlap them. */
export function connectionTo(server: Server, database: string): Connection {
  let client: pg.Client | undefined
  const close = async (): Promise<void> => {
    const closing = client
    client = undefined
    await closing?.end()
  }
  const use: Connection['use'] = async (work) => {
    for (let attempt = 1; ; attempt++) {
      try {
        return await work((client ??= await openClient(server, database)))
      } catch (thrown) {
        await close()
        const error = serverError(server, thrown)
        if (attempt >= attemptsMax || !isTransient(error)) throw error
        await delay(Math.min(delayMsMax, 50 * 2 ** attempt))
      }
    }
  }
  return {
    use,
    query: <Row extends pg.QueryResultRow>(sql: string, values: readonly unknown[] = []) =>
      use(async (open) => (await open.query<Row>(sql, [...values])).rows),
    [Symbol.asyncDispose]: close,
  }
}

/**
 * Calls `worker` up to `jobs` times at once. The workers iterate over the same items, so each item goes to one of them.
 * After a failure they get no more items, and the first error is thrown when all have returned.
 */
export async function inParallel<Item>(
  jobs: number,
  items: readonly Item[],
  worker: (items: Iterable<Item>) => Promise<void>,
): Promise<void> {
  const errors: unknown[] = []
  let taken = 0
  function* remaining(): Generator<Item> {
    while (errors.length === 0 && taken < items.length) yield items[taken++] as Item
  }
  const workers = Array.from({ length: Math.min(jobs, items.length) }, () =>
    worker(remaining()).catch((error: unknown) => void errors.push(error)),
  )
  await Promise.all(workers)
  if (errors.length > 0) throw errors[0]
}

/** Splits a list into consecutive parts of at most `size` items. */
export const batchesOf = <Item>(items: readonly Item[], size: number): Item[][] =>
  Array.from({ length: Math.ceil(items.length / size) }, (_, i) => items.slice(i * size, (i + 1) * size))

/** Formats a connection string for libpq and for CREATE SUBSCRIPTION. It includes the password, if there is one. */
export function formatConninfo(conninfo: Conninfo): string {
  const { servers, sslMode, sslRootCert } = conninfo
  const parameters = {
    host: servers.map(({ name }) => name).join(),
    hostaddr: servers.some(({ name, host }) => name !== host) ? servers.map(({ host }) => host).join() : undefined,
    port: servers.map(({ port }) => port).join(),
    user: conninfo.user,
    password: conninfo.password,
    dbname: conninfo.database,
    options: conninfo.options || undefined,
    sslmode: sslMode,
    sslrootcert: sslRootCert ?? (sslMode === 'verify-full' ? 'system' : undefined),
    connect_timeout: String(conninfo.connectMsMax / 1000),
  }
  return Object.entries(parameters)
    .flatMap(([name, value]) => (value === undefined ? [] : `${name}='${value.replaceAll(/['\\]/g, '\\$&')}'`))
    .join(' ')
}
