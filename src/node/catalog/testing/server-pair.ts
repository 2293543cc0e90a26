/**
 * A pair of servers for the tests in this directory. The tests replace the capture stream and the apply worker: they
 * read what a transaction left in `allwrite.ddl` and `allwrite.sequence`, and replay it on the other server.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Client } from 'pg'
import {
  copyDataDir,
  ensureOwned,
  initDatabase,
  locateBinaries,
  runtimeDir,
  serverIdentity,
  startPostgres,
} from '../../../postgres/index.ts'
import { ageDataDir, type Age } from '../../../postgres/testing/age-data-dir.ts'
import { openLoad } from '../../apply/sql-applier/load-steps.ts'
import { isOidError } from '../../apply/sql-applier/remedies.ts'
import { tableOf } from '../../apply/sql-applier/row-sql.ts'
import { linesOf, readDataMessages } from '../bulk-loads.ts'
import { createCheckBypass } from '../../apply/sql-applier/check-bypass.ts'
import { applyEpilogue, applyPreamble, parseEntries, statementsFor, type JournaledStatement } from '../ddl.ts'
import { disableUpcallsSql } from '../../coordination/testing/no-upcalls.ts'
import { installSchema } from '../install.ts'
import { RangeSwitches } from '../../features/sequences/range-switches.ts'
import { createSequenceLeaser, type SequenceLeaser } from '../../features/sequences/leases.ts'
import { loadParser } from '../../parser/parser.ts'
import { queryOf } from '../../server/server.ts'
import { quoteLiteral } from '../../../core/quote.ts'
import { features } from '../../features.ts'

const password = 'not a secret'
export const agentSecret = 'sesame'

export type Rows = readonly Readonly<Record<string, unknown>>[]

export interface TestNode {
  /** The superuser `allwrite`, with triggers disabled, like the agent's control connection. */
  readonly agent: Client
  /** The superuser `postgres`, like most clients. */
  readonly user: Client
  /** Ordinary role `bob`. */
  readonly bob: Client
}

export interface TestPair {
  readonly nodes: readonly [TestNode, TestNode]
  close(): Promise<void>
}

/**
 * Starts two servers that are copies of one template with schema `allwrite`.
 * @param age moves the template's counters forward first
 */
export const startPair = async (age?: Age, extraSettings: Readonly<Record<string, string>> = {}): Promise<TestPair> => {
  await loadParser()
  const folder = mkdtempSync(join(tmpdir(), 'catalog-'))
  const runtime = runtimeDir(folder)
  const binaries = await locateBinaries()
  ensureOwned(folder, serverIdentity())
  const template = join(folder, 'template')
  await initDatabase({ binaries, dataDir: template, password, fsync: false })
  const settings = { fsync: 'off', max_connections: '20', wal_level: 'logical', shared_buffers: '32MB' }
  const start = (name: string, port: number) =>
    startPostgres({
      binaries,
      dataDir: join(folder, name),
      socketDir: runtime,
      port,
      settings: { ...settings, ...extraSettings },
      logFile: join(folder, `${name}.log`),
    })
  const connect = async (port: number, user: string): Promise<Client> => {
    const client = new Client({ host: runtime, port, user, password, database: 'postgres' })
    client.on('error', () => undefined)
    await client.connect()
    return client
  }
  const first = await start('template', 5430)
  const setup = await connect(5430, 'allwrite')
  await setup.query(
    `CREATE ROLE postgres SUPERUSER LOGIN PASSWORD '${password}'; CREATE ROLE bob LOGIN PASSWORD '${password}'`,
  )
  await installSchema(setup, features, { agentSecret })
  await installSchema(setup, features, { agentSecret })
  await setup.query('GRANT ALL ON SCHEMA public TO bob')
  await setup.query('DELETE FROM allwrite.ddl')
  // There is no agent to issue login tickets.
  await setup.query('ALTER EVENT TRIGGER allwrite_login DISABLE')
  await setup.query(disableUpcallsSql)
  await setup.end()
  await first.stop('fast')
  if (age !== undefined) await ageDataDir(binaries, template, age)
  const servers = await Promise.all(
    ['n1', 'n2'].map(async (name, index) => {
      await copyDataDir(template, join(folder, name), { fsync: false })
      return start(name, 5431 + index)
    }),
  )
  const open = async (port: number): Promise<TestNode> => {
    const [agent, user, bob] = await Promise.all([
      connect(port, 'allwrite'),
      connect(port, 'postgres'),
      connect(port, 'bob'),
    ])
    await agent.query('SET session_replication_role = replica; SET search_path = pg_catalog')
    await agent.query('SELECT allwrite.use_oid_blocks($1)', [port - 5430])
    return { agent, user, bob }
  }
  const nodes: [TestNode, TestNode] = [await open(5431), await open(5432)]
  return {
    nodes,
    close: async () => {
      await Promise.all(nodes.flatMap((node) => [node.agent.end(), node.user.end(), node.bob.end()]))
      await Promise.all(servers.map((server) => server.stop('immediate')))
      rmSync(folder, { recursive: true, force: true })
      rmSync(runtime, { recursive: true, force: true })
    },
  }
}

/**
 * Runs statements in one captured transaction, as a session does. Resolves with its xid, or null if it wrote nothing.
 */
export const transact = async (client: Client, statements: readonly string[]): Promise<string | null> => {
  await client.query('BEGIN')
  try {
    for (const statement of statements) await client.query(statement)
    const undecodedWrite = await client.query<{ name: string | null }>('SELECT allwrite.unseen_writes() AS name')
    assert.equal(undecodedWrite.rows[0]?.name, null)
    const captured = await client.query<{ xid: string | null }>(`SELECT allwrite.capture('nonce') AS xid`)
    await client.query('COMMIT')
    return captured.rows[0]?.xid ?? null
  } catch (thrown) {
    await client.query('ROLLBACK')
    await client.query('SELECT allwrite.end_quiet()')
    throw thrown
  }
}

/** The statements that a transaction journaled, in order. */
export const journaledRows = async (node: TestNode, xid: string | null): Promise<Rows> => {
  const { rows } = await node.agent.query<Record<string, unknown>>(
    `SELECT statement, role, settings::text, tables::text, kind, objects::text FROM allwrite.ddl WHERE xid = ${quoteLiteral(xid ?? '0')}::xid8 ORDER BY cmin::text::bigint`,
  )
  return rows
}

/** Returns the transaction's statements in the form in which they are replicated. */
export const replicatedStatements = async (
  node: TestNode,
  xid: string | null,
): Promise<readonly JournaledStatement[]> => {
  const { rows } = await node.agent.query<{ entries: string }>(
    `SELECT entries FROM allwrite.statements WHERE xid = ${quoteLiteral(xid ?? '0')}::xid8 ORDER BY part`,
  )
  return rows.flatMap(({ entries }) => parseEntries(entries))
}

/** Replicates a transaction's statements, and the rows of `allwrite.sequence`, to the other node. */
export const replicateTransaction = async (from: TestNode, xid: string | null, to: TestNode): Promise<void> => {
  const statements = await replicatedStatements(from, xid)
  await replay(from, statements, to, {}).catch((error: unknown) => {
    if (!isOidError(error)) throw error
    return replay(from, statements, to, { 'allwrite.renumber': 'on' })
  })
}

export const replay = async (
  from: TestNode,
  journaledStatements: readonly JournaledStatement[],
  to: TestNode,
  overrides: Readonly<Record<string, string>>,
): Promise<void> => {
  const bypass = createCheckBypass(to.agent)
  await to.agent.query('BEGIN')
  try {
    for (const sql of applyPreamble) await to.agent.query(sql)
    for (const { statement, exported } of journaledStatements) {
      if (exported === undefined) {
        for (const sql of statementsFor({ ...statement, settings: { ...statement.settings, ...overrides } }))
          await to.agent.query(sql)
        continue
      }
      await bypass.begin(tableOf(exported.load), new Set(['checks', 'generated', 'partition']))
      const load = await openLoad(to.agent, exported.load, {
        freeze: false,
        isCatalogCurrent: () => true,
        async insert(insert) {
          for (const sql of statementsFor(insert)) await to.agent.query(sql)
        },
      })
      for (const message of readDataMessages(exported)) await load.write(linesOf(message))
      await load.end()
      await bypass.end()
    }
    await replicateSequenceRows(from, to)
    await to.agent.query(applyEpilogue)
    await to.agent.query('COMMIT')
  } catch (thrown) {
    await to.agent.query('ROLLBACK')
    throw thrown
  }
}

const replicateSequenceRows = async (from: TestNode, to: TestNode): Promise<void> => {
  const { rows } = await from.agent.query<{ all: string | null }>(
    'SELECT json_agg(s)::text AS all FROM allwrite.sequence s',
  )
  await to.agent.query(
    `DELETE FROM allwrite.sequence; INSERT INTO allwrite.sequence SELECT * FROM json_populate_recordset(NULL::allwrite.sequence, ${quoteLiteral(rows[0]?.all ?? '[]')})`,
  )
}

/**
 * Creates a leaser for each node. A stand-in for the journal grants one lease at a time, and copies its row to the
 * other node before the next.
 */
export const createLeasers = (pair: TestPair, onLease: () => void, now: () => number): SequenceLeaser[] => {
  let journal: Promise<unknown> = Promise.resolve()
  return pair.nodes.map((node, index) =>
    createSequenceLeaser({
      leaseTransaction: (sql) => {
        const result = journal.then(async (): Promise<Rows> => {
          const { rows } = await node.agent.query<Record<string, unknown>>(sql)
          onLease()
          const elsewhere = pair.nodes[1 - index]
          assert.ok(elsewhere)
          await replicateSequenceRows(node, elsewhere)
          return rows
        })
        journal = result.catch(() => undefined)
        return result
      },
      query: queryOf(node.agent),
      rangeSwitches: new RangeSwitches(queryOf(node.agent)),
      now,
    }),
  )
}
