/**
 * Manages the subscriptions of one database on this node (ADR 41). Every node of the primary region starts a runner for each enabled
 * subscription, and the publisher's slot admits one of them. This module also performs the publisher-side part of
 * subscription commands.
 *
 * Failure: a runner's error is reported in `allwrite.subscriptions` and in the log, and the runner retries after {@link
 * retryMs}. It never makes the node fail.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import type { NodeId } from '../../../core/ids.ts'
import { quoteIdentifier } from '../../../core/quote.ts'
import { pause } from '../../../journal/cancel.ts'
import { settingsSql } from '../../../wire/libpq/connect.ts'
import { parseConninfo } from '../../../wire/libpq/conninfo.ts'
import type { PublisherResult, Publishers, PublisherNotice, SubscriptionFacts } from './contract.ts'
import { RestartStream } from './apply.ts'
import { checkVersion, missingPublications, omittedTables, publishedTables } from './publication.ts'
import { connectPublisher, type Publisher } from './publisher.ts'
import { ApplyFailed, runSubscription } from './runner.ts'
import {
  createInternalTransactions,
  postgresError,
  type InternalTransactions,
  type NodeApi,
  type Query,
  type SubscriptionRequest,
} from '../../feature-api.ts'

/** The retry delay after an error, in ms. Equals PostgreSQL's default wal_retrieve_retry_interval. */
const retryMs = 5_000
/** The retry delay while another node has the slot, in ms. A random jitter of up to the same amount is added. */
const waitMs = 1_000
/** The delay before restarting to pick up another node's changes, in ms. */
const restartMs = 100

export interface SubscriptionsOptions {
  readonly node: NodeId
  /** Name of the database. */
  readonly database: string
  readonly query: Query
  /** Opens a connection as the agent's role. */
  readonly connect: () => Promise<pg.Client>
  /** Returns the node API for this database's sessions, and opens it if necessary. */
  readonly nodeApi: () => Promise<NodeApi>
  readonly cancel: (pid: number) => Promise<void>
  readonly catalogState: () => number
  /** Returns true if this node is in the primary region. */
  readonly isPrimary: () => boolean
  readonly log: { info(fields: object, message: string): void; warn(fields: object, message: string): void }
}

export interface Subscriptions {
  readonly publishers: Publishers
  /** Checks for changed subscriptions. Called once a second. Never rejects. */
  poll(): void
  /** Stops all runners without waiting. Transactions that are already in the journal complete normally. */
  close(): void
}

interface Running {
  /** The serialized definition that the runner started with. If the definition changes, the runner is replaced. */
  readonly by: string
  readonly stop: AbortController
}

/** PostgreSQL's own warning. */
const unconnected = {
  severity: 'WARNING',
  message: 'subscription was created, but is not connected',
  hint: 'To initiate replication, you must manually create the replication slot, enable the subscription, and refresh the subscription.',
} as const

const warnOfOmitted = (tables: readonly string[]): PublisherNotice[] =>
  tables.map((table) => ({
    severity: 'WARNING',
    message: `table "${table}" is unlogged on the publisher, and will not be replicated`,
    hint: 'Use ALTER TABLE ... SET LOGGED on the publisher, and refresh the subscription.',
  }))

/**
 * Sets the time zone that a session of role $1 would have, as in PostgreSQL's apply worker. Generated columns, constraints and triggers
 * can depend on it.
 */
const timeZoneSql = `SELECT set_config('timezone', coalesce(
  (SELECT split_part(pair, '=', 2) FROM pg_db_role_setting s, unnest(s.setconfig) pair
    WHERE pair ILIKE 'timezone=%' AND s.setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = $1))
      AND s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    ORDER BY s.setrole DESC, s.setdatabase DESC LIMIT 1),
  (SELECT setting FROM pg_file_settings WHERE name ILIKE 'timezone' AND applied), 'UTC'), false)`

const listSql = `SELECT allwrite.subscription_facts(s.name)::text AS facts FROM allwrite.subscription s ORDER BY s.name`

export const createSubscriptions = (options: SubscriptionsOptions): Subscriptions => {
  const { query, log } = options
  const running = new Map<string, Running>()
  let polling = false
  let closed = false
  let systemId: Promise<string> | undefined

  const connectFor = async (facts: SubscriptionFacts, purpose: string): Promise<Publisher> =>
    connectPublisher({
      conninfo: parseConninfo(facts.conninfo),
      needsPassword: facts.needsPassword,
      name: purpose === 'subscription' ? facts.name : `${facts.name} ${purpose}`,
    })

  /** Handles a runner's error. Returns the delay until the next attempt, or undefined if there is none. */
  const onFailure = async (
    facts: SubscriptionFacts,
    transactions: InternalTransactions,
    error: unknown,
  ): Promise<number | undefined> => {
    if (error instanceof RestartStream) return restartMs
    const why = error instanceof ApplyFailed ? error.why : postgresError(error)
    // Another node has the slot.
    if (why.sqlState === '55006') return waitMs * (1 + Math.random())
    const { message, detail, sqlState } = why
    log.warn(
      { subscription: facts.name, database: options.database, sqlState, detail },
      `subscription failed: ${message}`,
    )
    await transactions.run(
      `UPDATE allwrite.subscription_progress SET error = $1, error_at = now() WHERE id = $2 AND error IS DISTINCT FROM $1`,
      [message, facts.id],
    )
    if (!(error instanceof ApplyFailed) || !facts.disableOnError) return retryMs
    log.warn({ subscription: facts.name }, 'disabled the subscription after an error because disable_on_error is set')
    await transactions.run('UPDATE allwrite.subscription SET enabled = false WHERE id = $1', [facts.id])
    return undefined
  }

  const runHere = async (facts: SubscriptionFacts, signal: AbortSignal): Promise<void> => {
    const nodeApi = await options.nodeApi()
    const client = await options.connect()
    // Read-only by default, so that a statement sent after a lost transaction fails instead of autocommitting.
    await client.query(
      `${settingsSql}; SET search_path = public; SET default_transaction_read_only = on; SET allwrite.transaction_ids = none`,
    )
    await client.query(timeZoneSql, [facts.owner])
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')
    const pid = Number(rows[0]?.pid)
    const transactions = createInternalTransactions(client, pid, nodeApi, () => options.cancel(pid))
    try {
      while (!signal.aborted) {
        try {
          await runSubscription({
            facts,
            node: options.node,
            client,
            transactions,
            catalogState: options.catalogState,
            log,
            connect: (purpose) => connectFor(facts, purpose),
            catchUp: () => nodeApi.catchUp(signal),
            signal,
          })
        } catch (error) {
          if (signal.aborted) return
          const again = await onFailure(facts, transactions, error)
          if (again === undefined) return
          await pause(again, signal)
        }
      }
    } finally {
      transactions.forget()
      await client.end()
    }
  }

  const start = (facts: SubscriptionFacts, by: string): void => {
    const stop = new AbortController()
    running.set(facts.id, { by, stop })
    runHere(facts, stop.signal)
      .catch((error: unknown) => {
        if (!closed) log.warn({ err: error, subscription: facts.name }, 'subscription runner stopped with an error')
      })
      .finally(() => running.delete(facts.id))
  }

  const poll = async (): Promise<void> => {
    const wanted = new Map<string, SubscriptionFacts>()
    for (const { facts: text } of await query(listSql)) {
      if (text == null) continue
      const facts = JSON.parse(text) as SubscriptionFacts
      if (facts.enabled && facts.slot !== null && options.isPrimary()) wanted.set(facts.id, facts)
    }
    for (const [id, { by, stop }] of running) {
      const facts = wanted.get(id)
      if (facts === undefined || JSON.stringify(facts) !== by) stop.abort()
    }
    // A runner that is still stopping is replaced at the next poll.
    if (closed) return
    for (const [id, facts] of wanted) if (!running.has(id)) start(facts, JSON.stringify(facts))
  }

  const asked = async (facts: SubscriptionFacts): Promise<Publisher> => {
    try {
      return await connectFor(facts, 'command')
    } catch (thrown) {
      const { code, message, sqlState, detail, hint } = postgresError(thrown)
      if (code === 'unsupported' || code === 'protocol') throw thrown
      throw new AllwriteError(
        'unavailable',
        `subscription "${facts.name}" could not connect to the publisher: ${message}`,
        {
          sqlState: sqlState.startsWith('08') ? '08006' : sqlState,
          detail,
          hint,
        },
      )
    }
  }

  /** Rejects a subscription to the cluster itself, whose changes would loop back into the same tables. */
  const refuseOwn = async (publisher: Publisher): Promise<void> => {
    systemId ??= query('SELECT system_identifier::text AS id FROM pg_catalog.pg_control_system()').then(
      (rows) => rows[0]?.['id'] ?? '',
    )
    const [there] = await publisher.query('IDENTIFY_SYSTEM')
    if (there?.['systemid'] === (await systemId)) {
      throw new AllwriteError('unsupported', 'a subscription to the cluster itself is not supported', {
        hint: 'All nodes already have the same rows. Use a trigger to copy rows between tables.',
      })
    }
  }

  const prepare = async (
    publisher: Publisher,
    request: SubscriptionRequest,
    facts: SubscriptionFacts,
  ): Promise<PublisherResult> => {
    const { publications, slot } = facts
    await refuseOwn(publisher)
    await checkVersion(publisher)
    const notices: PublisherNotice[] = []
    const missing = await missingPublications(publisher, publications)
    if (missing.length > 0) {
      const names = missing.map((name) => `"${name}"`).join(', ')
      const message = `publication${missing.length > 1 ? 's' : ''} ${names} ${missing.length > 1 ? 'do' : 'does'} not exist on the publisher`
      notices.push({ severity: 'WARNING', message })
    }
    const published = request.tables === 'none' ? undefined : await publishedTables(publisher, publications)
    if (published !== undefined) notices.push(...warnOfOmitted(await omittedTables(publisher, publications)))
    if (request.createsSlot && slot !== null) {
      await publisher
        .await(`CREATE_REPLICATION_SLOT ${quoteIdentifier(slot)} LOGICAL pgoutput (SNAPSHOT 'nothing')`)
        .catch((thrown: unknown) => {
          const { message, sqlState } = postgresError(thrown)
          throw new AllwriteError('unavailable', `could not create replication slot "${slot}": ${message}`, {
            sqlState,
          })
        })
      notices.push({ severity: 'NOTICE', message: `created replication slot "${slot}" on publisher` })
    }
    return { notices, ...(published === undefined ? {} : { published }) }
  }

  return {
    publishers: {
      async prepare(request, facts) {
        const connects = request.tables !== 'none' || request.createsSlot
        // Report an unsupported connection string now, before a runner tries to use it.
        if (connects || facts.enabled) parseConninfo(facts.conninfo)
        if (!connects) return { notices: request.command === 'create' ? [unconnected] : [] }
        const publisher = await asked(facts)
        try {
          return await prepare(publisher, request, facts)
        } finally {
          publisher.close()
        }
      },
      async dropSlot(facts) {
        const slot = facts.slot ?? ''
        const hint =
          'Use ALTER SUBSCRIPTION ... DISABLE to disable the subscription, and then use ALTER SUBSCRIPTION ... SET (slot_name = NONE) to disassociate it from the slot.'
        const failed = (what: string, thrown: unknown): AllwriteError =>
          new AllwriteError('unavailable', `${what}: ${postgresError(thrown).message}`, {
            sqlState: postgresError(thrown).sqlState,
            hint,
          })
        const publisher = await connectFor(facts, 'command').catch((thrown: unknown) => {
          throw failed(`could not connect to publisher when attempting to drop replication slot "${slot}"`, thrown)
        })
        try {
          await publisher.await(`DROP_REPLICATION_SLOT ${quoteIdentifier(slot)} WAIT`)
        } catch (thrown) {
          throw failed(`could not drop replication slot "${slot}" on publisher`, thrown)
        } finally {
          publisher.close()
        }
      },
    },
    poll() {
      if (polling || closed) return
      polling = true
      poll()
        .catch((error: unknown) => {
          if (!closed) log.warn({ err: error, database: options.database }, 'could not poll for subscriptions')
        })
        .finally(() => (polling = false))
    },
    close() {
      closed = true
      for (const { stop } of running.values()) stop.abort()
    },
  }
}
