/** DDL that depends on the client's session has the origin's outcome on the other node, and direct catalog writes are rejected (ADR 62). */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, beforeEach, describe, test } from 'node:test'
import {
  agentSecret,
  replicateTransaction,
  journaledRows,
  startPair,
  transact,
  type TestNode,
  type TestPair,
} from './testing/server-pair.ts'

let pair: TestPair
let origin: TestNode
let other: TestNode

const everywhere = async (...statements: string[]): Promise<void> =>
  replicateTransaction(origin, await transact(origin.user, statements), other)

before(async () => {
  pair = await startPair()
  ;[origin, other] = pair.nodes
  await transact(origin.user, [
    'CREATE TEMP TABLE scratch AS SELECT 100 AS k',
    `CREATE FUNCTION pg_temp.twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * n'`,
  ])
})
after(() => pair.close())
beforeEach(async () => {
  await everywhere(
    'DROP SCHEMA IF EXISTS app CASCADE',
    'CREATE SCHEMA app',
    'SET search_path = app',
    'CREATE DOMAIN amount AS int',
    `CREATE TYPE state AS ENUM ('new', 'paid')`,
    'CREATE TABLE t (id int PRIMARY KEY, a amount, who text)',
    'CREATE TABLE child (t int CONSTRAINT up REFERENCES t)',
    `CREATE FUNCTION plus(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n + k FROM scratch'`,
  )
  for (const { agent } of pair.nodes)
    await agent.query(
      `INSERT INTO app.t VALUES (1, 1, 'postgres'), (2, 2, 'postgres'); INSERT INTO app.child VALUES (1), (2)`,
    )
})

const stateSql = `SELECT (SELECT string_agg(t::text, ' ' ORDER BY id) FROM app.t) AS rows,
  ARRAY(SELECT concat_ws(' ', pg_get_constraintdef(oid), convalidated) FROM pg_constraint WHERE connamespace = 'app'::regnamespace ORDER BY 1) AS constraints,
  ARRAY(SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'app.t'::regclass ORDER BY adnum) AS defaults,
  ARRAY(SELECT concat_ws(' ', relname, relowner::regrole, relacl) FROM pg_class WHERE relnamespace = 'app'::regnamespace ORDER BY 1) AS relations,
  ARRAY(SELECT concat_ws(' ', indisvalid, indcheckxmin) FROM pg_index WHERE indrelid = 'app.t'::regclass ORDER BY 1) AS indexes,
  ARRAY(SELECT concat_ws(' ', typname, typdefault, pg_get_expr(typdefaultbin, 0)) FROM pg_type WHERE typnamespace = 'app'::regnamespace ORDER BY 1) AS types,
  pg_get_functiondef('app.plus'::regproc) AS function`

const stateOf = async ({ agent }: TestNode) => (await agent.query<{ rows: string }>(stateSql)).rows[0]

describe('the other node ends up like the origin', () => {
  const cases: Record<string, string[]> = {
    'USING a temporary function': ['ALTER TABLE t ALTER a TYPE bigint USING pg_temp.twice(a)'],
    'USING a function that reads a temporary table, on a referenced key': [
      'ALTER TABLE t ALTER id TYPE bigint USING plus(id) - 100',
    ],
    'a CHECK of session_user': ['ALTER TABLE t ADD CHECK (who = session_user)'],
    'a CHECK that is validated later': [
      'ALTER TABLE t ADD CONSTRAINT c CHECK (plus(a) > 100) NOT VALID',
      'ALTER TABLE t VALIDATE CONSTRAINT c',
    ],
    'a CHECK beside a foreign key and an index': [
      'ALTER TABLE t ADD CHECK (plus(1) > a), ADD UNIQUE (a), ADD FOREIGN KEY (a) REFERENCES t',
    ],
    'a CHECK whose function is also a partition key': [
      'CREATE TABLE keyed (i int) PARTITION BY LIST (plus(i))',
      'ALTER TABLE t ADD CHECK (plus(1) > a)',
    ],
    'SET NOT NULL and ATTACH PARTITION beside an earlier CHECK': [
      'ALTER TABLE t ADD CHECK (plus(1) > a)',
      'ALTER TABLE t ALTER who SET NOT NULL',
      'CREATE TABLE whole (LIKE t) PARTITION BY RANGE (id)',
      'ALTER TABLE whole ATTACH PARTITION t FOR VALUES FROM (0) TO (9)',
    ],
    'a CHECK of a domain': ['ALTER DOMAIN amount ADD CHECK ((plus(VALUE) > 100) IS TRUE)'],
    'a default that is computed once': ['ALTER TABLE t ADD n int NOT NULL DEFAULT plus(1) CHECK (n = 101)'],
    'a default that the same command replaces': ['ALTER TABLE t ADD r float8 DEFAULT random(), ALTER r SET DEFAULT 0'],
    'a default of the column’s domain': [
      `CREATE DOMAIN mine AS int DEFAULT 1 / (session_user = 'postgres')::int`,
      'ALTER TABLE t ADD n mine NOT NULL',
    ],
    'a volatile default of a domain': [
      'CREATE DOMAIN mine AS uuid DEFAULT uuidv4()',
      'ALTER TABLE t ADD n mine UNIQUE',
    ],
    'a default of a domain with a CHECK': [
      `CREATE DOMAIN mine AS int DEFAULT 1 / (session_user = 'postgres')::int NOT NULL CHECK (VALUE > 0)`,
      'ALTER TABLE t ADD n mine',
    ],
    'a default of a domain in a new attribute of a typed table': [
      'CREATE TYPE item AS (id int, a amount, who text)',
      'ALTER TABLE t OF item',
      `CREATE DOMAIN mine AS int DEFAULT 1 / (session_user = 'postgres')::int`,
      'CREATE DOMAIN moment AS timestamptz DEFAULT now()',
      'ALTER TYPE item ADD ATTRIBUTE n mine CASCADE, ADD ATTRIBUTE at moment CASCADE',
    ],
    'a stored generated column': ['ALTER TABLE t ADD g int GENERATED ALWAYS AS (plus(id)) STORED'],
    'a generated column of a new table': ['CREATE TABLE g (i int, j int GENERATED ALWAYS AS (plus(i)) STORED)'],
    'SESSION_USER as owner and grantee': [
      'ALTER TABLE t OWNER TO bob',
      'GRANT SELECT ON t TO SESSION_USER',
      'ALTER TABLE child OWNER TO SESSION_USER',
    ],
    'SET FROM CURRENT': [
      `SET LOCAL app.mode = 'x'`,
      `SET LOCAL lock_timeout = '9s'`,
      'ALTER FUNCTION plus SET app.mode FROM CURRENT SET lock_timeout FROM CURRENT',
    ],
    'several statements in one EXECUTE, in a loop': [
      `DO $$ BEGIN FOR i IN 1..2 LOOP EXECUTE 'DROP TABLE IF EXISTS a, b; CREATE TABLE a (); SELECT 1; CREATE TABLE b ()'; END LOOP; END $$`,
    ],
    'the foreign key check of Rails': [
      `DO $$ BEGIN EXECUTE 'UPDATE pg_catalog.pg_constraint SET convalidated=false WHERE conname = ''up''; ALTER TABLE app.child VALIDATE CONSTRAINT up;'; END $$`,
      'ALTER TABLE t ADD CHECK (who = session_user)',
    ],
  }
  for (const [name, statements] of Object.entries(cases))
    test(name, async () => {
      await everywhere(...statements)
      assert.deepEqual(await stateOf(other), await stateOf(origin))
      assert.match((await stateOf(other))?.rows ?? '', /^\(1,.* \(2,/)
    })
})

test('an index on a new column holds the origin’s value of its default', async () => {
  await everywhere('ALTER TABLE t ADD at timestamptz DEFAULT now(), ADD UNIQUE (at, id)')
  const { rows } = await origin.agent.query<{ at: string }>('SELECT at::text FROM app.t')
  await other.agent.query('SET enable_seqscan = off')
  const found = await other.agent.query('SELECT FROM app.t WHERE at = $1', [rows[0]?.at])
  await other.agent.query('RESET enable_seqscan')
  assert.equal(found.rowCount, 2)
})

test('an index whose function cannot be planned on the other node is invalid there, and the rows stay', async () => {
  await everywhere('CREATE INDEX by_plus ON t (plus(id))')
  const { rows } = await other.agent.query(`SELECT indisvalid FROM pg_index WHERE indexrelid = 'app.by_plus'::regclass`)
  assert.deepEqual(rows, [{ indisvalid: false }])
  await everywhere('DROP INDEX by_plus')
  assert.deepEqual(await stateOf(other), await stateOf(origin))
})

test('an index function reads the same custom setting on the other node', async () => {
  await everywhere(
    `CREATE FUNCTION shifted(n int) RETURNS int LANGUAGE sql IMMUTABLE RETURN n + current_setting('app.shift')::int`,
    `SET LOCAL app.shift = 5`,
    'CREATE INDEX ON t (shifted(id))',
  )
  assert.deepEqual(await stateOf(other), await stateOf(origin))
})

test('a CHECK function that writes runs on the origin only', async () => {
  await everywhere(
    'CREATE TABLE calls (n int)',
    `CREATE FUNCTION noted(n int) RETURNS boolean LANGUAGE sql AS 'INSERT INTO app.calls VALUES (n) RETURNING true'`,
  )
  await everywhere('ALTER TABLE t ADD CHECK (noted(id))')
  // These tests replicate no rows, so any row on the other node would come from a second evaluation.
  assert.equal((await origin.agent.query('TABLE app.calls')).rowCount, 2)
  assert.equal((await other.agent.query('TABLE app.calls')).rowCount, 0)
})

test('other nodes replay a deterministic CHECK without a scan, with the memory settings of the session', async () => {
  const xid = await transact(origin.user, [
    `SET LOCAL maintenance_work_mem = '99MB'`,
    'ALTER TABLE t ADD CHECK (length(who) > a)',
  ])
  const rows = await journaledRows(origin, xid)
  assert.deepEqual(
    rows.map(({ statement }) => statement),
    [
      `SELECT allwrite.suspend_evaluation('{app.t}', '{}', '{}')`,
      'ALTER TABLE t ADD CHECK (length(who) > a)',
      'SELECT allwrite.resume_evaluation()',
    ],
  )
  assert.match(String(rows[1]?.['settings']), /"maintenance_work_mem": "99MB"/)
})

describe('a direct catalog write is detected beside DDL', () => {
  const ddl = 'CREATE TABLE u (i serial PRIMARY KEY)'
  const writes: Record<string, string> = {
    'a delete': `DELETE FROM pg_enum WHERE enumlabel = 'paid'`,
    'an update of a catalog that the event triggers lock too': `UPDATE pg_class SET relrowsecurity = true WHERE oid = 't'::regclass`,
    'an update of an index’s row there': `UPDATE pg_class SET reloptions = '{fillfactor=50}' WHERE oid = 't_pkey'::regclass`,
    'a delete from such a catalog': `DELETE FROM pg_trigger WHERE tgrelid = 'child'::regclass`,
    'an insert': `INSERT INTO pg_description VALUES ('t'::regclass, 'pg_class'::regclass, 0, 'x')`,
    'another column of pg_constraint': `UPDATE pg_constraint SET condeferrable = true WHERE conname = 'up'`,
    'REASSIGN OWNED in a DO block': `DO 'BEGIN REASSIGN OWNED BY bob TO postgres; END'`,
    'a table created under EXPLAIN ANALYZE': 'EXPLAIN ANALYZE CREATE TABLE e AS SELECT 1',
    'a function in CREATE TABLE AS': 'CREATE TABLE e AS SELECT forget()',
  }
  beforeEach(() =>
    everywhere(
      'ALTER TABLE child OWNER TO bob',
      `CREATE FUNCTION forget() RETURNS int LANGUAGE sql AS 'DELETE FROM pg_enum RETURNING 1'`,
    ),
  )
  const isRejected = (error: { code?: string; actual?: unknown }): boolean =>
    error.code === '0A000' || (error.code === 'ERR_ASSERTION' && typeof error.actual === 'string')
  for (const [name, write] of Object.entries(writes))
    test(name, async () => {
      for (const statements of [
        [write, ddl],
        [ddl, write],
        [ddl, write, 'COMMENT ON TABLE u IS NULL'],
        [ddl, write, 'TRUNCATE t, child'],
        [ddl, 'TRUNCATE t, child', write],
        [ddl, 'TRUNCATE t, child', write, 'TRUNCATE t, child'],
        ['TRUNCATE t, child', ddl, write],
        [ddl, 'ALTER TABLE t ALTER id TYPE bigint', write],
      ])
        await assert.rejects(transact(origin.user, statements), isRejected, statements.join('; '))
    })

  for (const write of [
    `UPDATE pg_class SET relrowsecurity = true WHERE relname = 't'`,
    `UPDATE pg_index SET indisclustered = true WHERE indexrelid = 't_pkey'::regclass`,
    `DELETE FROM pg_depend WHERE refobjid = 'child'::regclass`,
    `DELETE FROM pg_trigger WHERE tgrelid = 'child'::regclass`,
    `UPDATE pg_trigger SET tgenabled = 'D' WHERE tgrelid = 'child'::regclass`,
  ])
    test(`even where other commands explain its locks: ${write}`, async () => {
      const writer = `CREATE FUNCTION writer() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN ${write}; RETURN true; END $$`
      for (const statements of [
        [ddl, 'CLUSTER t USING t_pkey', write],
        [ddl, 'ANALYZE t', write],
        [ddl, 'SAVEPOINT s', 'DROP TABLE u', 'ROLLBACK TO s', write],
        [ddl, 'SET LOCAL session_replication_role = replica', write],
        [ddl, writer, 'INSERT INTO u DEFAULT VALUES', 'ALTER TABLE u ADD CHECK (writer())'],
      ])
        await assert.rejects(transact(origin.user, statements), isRejected, statements.join('; '))
    })
})

test('commands without an event trigger, and DDL that was rolled back, are not mistaken for catalog writes', async () => {
  const reassign = 'REASSIGN OWNED BY bob TO postgres'
  for (const between of [
    ['TRUNCATE t, child, u'],
    ['TRUNCATE t, child, u', 'SAVEPOINT s', 'TRUNCATE t, child', 'TRUNCATE child'],
    ['SAVEPOINT s', 'DROP TABLE child', 'ROLLBACK TO s', 'TRUNCATE t, child'],
    ['CLUSTER t USING t_pkey'],
    ['TRUNCATE t, child', 'COMMENT ON TABLE u IS NULL', 'SAVEPOINT s', 'TRUNCATE t, child', 'ROLLBACK TO s'],
    ['CLUSTER t USING t_pkey', 'TRUNCATE t, child'],
    ['TRUNCATE t, child, u RESTART IDENTITY', 'CLUSTER t USING t_pkey', 'ANALYZE t'],
    ['TRUNCATE t, child', 'GRANT SELECT ON t TO bob', 'TRUNCATE t, child'],
    ['SET LOCAL session_replication_role = replica', 'TRUNCATE t, child', 'RESET session_replication_role'],
    ['ANALYZE t'],
    [`SELECT pg_restore_relation_stats('schemaname', 'app', 'relname', 't', 'relpages', 9)`],
    ['SAVEPOINT s', 'DROP TABLE u, child', 'ROLLBACK TO s'],
    [`DO 'BEGIN ALTER TABLE u DROP i, ADD x no_such_type; EXCEPTION WHEN OTHERS THEN END'`],
    ['EXPLAIN ANALYZE CREATE TEMP TABLE e ON COMMIT DROP AS SELECT 1'],
    ['RESET ALL', 'SET search_path = app'],
    [
      'ALTER TABLE u OWNER TO bob',
      reassign,
      `SELECT allwrite.journal_statement('${agentSecret}', '${reassign}', '{}')`,
    ],
    ['DISCARD TEMP'],
  ])
    await transact(origin.user, ['CREATE TABLE u (i serial PRIMARY KEY, s text)', ...between, 'DROP TABLE u'])
})
