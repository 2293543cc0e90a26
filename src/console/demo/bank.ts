/**
 * The workload of `allwrite demo`: clients that transfer money between accounts, and an auditor that checks the result.
 *
 * The clients behave like an application that has no failover logic. They never retry a transfer, and every error
 * counts. A client that gets an error opens a new connection and continues with the next transfer.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import pg from 'pg'
import type { DemoFigures } from '../api.ts'
import { Tally } from './tally.ts'

const clientCount = 6
const accountCount = 1_000
/** A transfer stays within one branch, so the branch is a routing key, and all nodes take writes without conflicts. */
const branchCount = 20
const branchSize = accountCount / branchCount
const openingBalance = 1_000
const amountMax = 50
/** A client pauses up to this long between transfers, so that the demo does not saturate a small machine, ms. */
const thinkMsMax = 80
const reconnectMs = 250
const auditEveryMs = 1_000
/** An audit reads all transfers, so the auditor pauses longer as the table grows: 1 ms for this many transfers. */
const auditedTransfersPerMs = 200

const schema = `
  CREATE EXTENSION pg_stat_statements;
  CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL, email text NOT NULL);
  CREATE TABLE transfers (
    connection int, number int, source int NOT NULL, target int NOT NULL, amount int NOT NULL,
    PRIMARY KEY (connection, number)
  )`

const originalEmailSql = `'customer' || id || '@example.com'`

/** One statement, so that it reads the balances and the transfers in the same snapshot. */
const auditSql = `WITH expected AS (
  SELECT id, sum(change) AS balance FROM (
    SELECT generate_series(1, ${accountCount}) AS id, ${openingBalance} AS change
    UNION ALL SELECT source, -amount FROM transfers
    UNION ALL SELECT target, amount FROM transfers) AS changes
  GROUP BY id)
SELECT coalesce(sum(accounts.balance), 0)::float8 AS total,
  count(*) FILTER (WHERE accounts.balance IS DISTINCT FROM expected.balance)::int AS "wrongBalances",
  count(*) FILTER (WHERE email <> ${originalEmailSql})::int AS "wrongEmails",
  (SELECT $3::int - count(*)::int
   FROM transfers JOIN unnest($1::int[], $2::int[]) AS acknowledged (connection, last) USING (connection)
   WHERE number <= last) AS "missingTransfers"
FROM accounts FULL JOIN expected USING (id)`

type AuditRow = Omit<NonNullable<DemoFigures['audit']>, 'time'>

export class Bank {
  readonly #tally = new Tally(() => performance.now())
  readonly #url: string
  #lastConnection = 0
  #audit: DemoFigures['audit'] = null

  constructor(url: string) {
    this.#url = url
  }

  figures(): DemoFigures {
    return {
      ...this.#tally.figures(),
      clients: clientCount,
      audit: this.#audit,
      expectedTotal: accountCount * openingBalance,
    }
  }

  /**
   * Creates the tables and starts the clients, which run until their thread ends. Times are measured once every client
   * has made its first transfer, so they do not include the first login to each node.
   */
  async start(): Promise<void> {
    await this.#withClient('bank setup', async (client) => {
      await client.query(schema)
      await client.query(`INSERT INTO accounts SELECT id, $2, ${originalEmailSql} FROM generate_series(1, $1) AS id`, [
        accountCount,
        openingBalance,
      ])
    })
    const firstTransfers = Array.from(
      { length: clientCount },
      () => new Promise<void>((resolve) => void this.#runClient(resolve)),
    )
    await Promise.all(firstTransfers)
    this.#tally.startTiming()
    void this.#runAuditor()
  }

  async #withClient(name: string, work: (client: pg.Client) => Promise<void>): Promise<void> {
    // An explicit `ssl` keeps the user's PGSSLMODE from affecting the demo.
    const client = new pg.Client({ connectionString: this.#url, application_name: name, ssl: false })
    client.on('error', () => undefined) // the next query fails, and is counted
    try {
      await client.connect()
      await work(client)
    } finally {
      client.end().catch(() => undefined)
    }
  }

  /** @param onAttempt is called after each transfer, whether or not it succeeded */
  async #runClient(onAttempt: () => void): Promise<void> {
    for (;;) {
      const connection = ++this.#lastConnection
      try {
        await this.#withClient('bank', async (client) => {
          for (let number = 1; ; number++) {
            const startedAt = performance.now()
            await transfer(client, connection, number)
            this.#tally.acknowledge(connection, startedAt)
            onAttempt()
            await delay(randomInt(thinkMsMax))
          }
        })
      } catch (thrown) {
        this.#tally.fail(thrown instanceof Error ? thrown.message : String(thrown))
        onAttempt()
        await delay(reconnectMs)
      }
    }
  }

  async #runAuditor(): Promise<void> {
    for (;;) {
      await this.#withClient('bank auditor', async (client) => {
        // A node must have applied every commit that was acknowledged before the audit began.
        await client.query("SET allwrite.consistency = 'cluster'")
        for (;;) {
          const time = Date.now()
          const { connections, counts, total: acknowledged } = this.#tally.acknowledged()
          const [row] = (await client.query<AuditRow>(auditSql, [connections, counts, acknowledged])).rows
          if (row !== undefined) this.#audit = { time, ...row }
          await delay(auditEveryMs + acknowledged / auditedTransfersPerMs)
        }
        // The console shows the age of the latest audit, so a failed one needs no report.
      }).catch(() => delay(auditEveryMs))
    }
  }
}

async function transfer(client: pg.Client, connection: number, number: number): Promise<void> {
  const [branch, offset] = [randomInt(branchCount), randomInt(branchSize)]
  const source = 1 + branch * branchSize + offset
  const target = 1 + branch * branchSize + ((offset + 1 + randomInt(branchSize - 1)) % branchSize)
  const amount = 1 + randomInt(amountMax)
  await client.query(`BEGIN; SET LOCAL allwrite.routing = 'key:branch ${branch}'`)
  // Locking in the order of the IDs avoids deadlocks.
  for (const id of [Math.min(source, target), Math.max(source, target)]) {
    await client.query('UPDATE accounts SET balance = balance + $1 WHERE id = $2', [
      id === source ? -amount : amount,
      id,
    ])
  }
  await client.query('INSERT INTO transfers VALUES ($1, $2, $3, $4, $5)', [connection, number, source, target, amount])
  await client.query('COMMIT')
}
