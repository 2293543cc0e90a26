/**
 * The schema changes that run beside writes. Each leaves a table `t` with the columns that the writes use.
 * test/full/ddl-replay covers the remaining commands, with expressions whose values no plain server could reproduce.
 *
 * @module
 */
import type { Action, Table } from './model.ts'
import { hasPrimaryKey, isHeap } from './shapes.ts'
import { insert } from './writes.ts'

/** Whether a new table can replace `t`, although it lacks the generated columns, the constraints and the children. */
const isReplaceable = (table: Table): boolean => isHeap(table) && !table.has('identity')

export const schemaChanges: Readonly<Record<string, Action>> = {
  'add-column': {
    weight: 2,
    make: ({ slot, some, random }) => [
      `ALTER TABLE t ADD a${slot} ${random.pick(['text', `text DEFAULT 'é'`, `text NOT NULL DEFAULT ''`])}`,
      `UPDATE t SET a${slot} = n WHERE ${some}`,
    ],
  },
  'drop-column': {
    make: ({ slot, some }) => [
      `ALTER TABLE t ADD a${slot} int DEFAULT 1`,
      `UPDATE t SET a${slot} = 2 WHERE ${some}`,
      `ALTER TABLE t DROP a${slot}`,
    ],
  },
  'volatile-default': {
    weight: 2,
    make: ({ slot, use }) => [`ALTER TABLE t ADD a${slot} int DEFAULT ${use('one')}()`],
  },
  'add-stored-column': {
    make: ({ slot, use, random }) => [
      `ALTER TABLE t ADD a${slot} bigint GENERATED ALWAYS AS (${random.chance(0.5) ? '-id' : `${use('twice')}(id)`}) STORED`,
    ],
  },
  'set-expression': {
    weight: 3,
    fits: ({ has }) => has('stored-column'),
    make: ({ slot }) => [`ALTER TABLE t ALTER stored SET EXPRESSION AS (id::bigint + ${slot})`],
  },
  'change-type': {
    make: ({ slot, use, random }) => [
      `ALTER TABLE t ADD a${slot} int DEFAULT 7`,
      `ALTER TABLE t ALTER a${slot} TYPE numeric USING ${random.chance(0.5) ? 'n / 4.0' : `n + ${use('one')}()`}`,
    ],
  },
  'drop-not-null': {
    weight: 2,
    make: () => ['ALTER TABLE t ALTER n DROP NOT NULL', 'ALTER TABLE t ALTER n SET NOT NULL'],
  },
  'add-check': {
    make: ({ slot, random }) => [
      `ALTER TABLE t ADD CONSTRAINT c${slot} CHECK (n < 10) NOT VALID`,
      `ALTER TABLE t ${random.pick(['VALIDATE', 'DROP'])} CONSTRAINT c${slot}`,
    ],
  },
  'add-writing-check': {
    make: ({ slot, use }) => [
      `ALTER TABLE t ADD CONSTRAINT c${slot} CHECK (${use('logged')}(id))`,
      `ALTER TABLE t DROP CONSTRAINT c${slot}`,
    ],
  },
  'add-foreign-key': { weight: 2, make: ({ use }) => [`ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES ${use('kinds')}`] },
  // The tables are empty, but the planner calls the function when it validates the key.
  'planned-function': {
    forms: ['transaction'],
    make: ({ slot }) => [
      // A transaction may run this twice, and cannot change the value after a write (docs/sql-reference.md).
      'SET LOCAL app.bound = 1',
      `CREATE FUNCTION bound${slot}() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(''app.bound''); END'`,
      `CREATE TABLE planned${slot} (id int PRIMARY KEY, parent int)`,
      `CREATE INDEX ON planned${slot} (id) WHERE parent = bound${slot}()`,
      `ALTER TABLE planned${slot} ADD FOREIGN KEY (parent) REFERENCES planned${slot}`,
      `INSERT INTO planned${slot} VALUES (1), (2)`,
      `DELETE FROM planned${slot} WHERE id = 1`,
      `TRUNCATE planned${slot}`,
      `CREATE TABLE alike${slot} (LIKE planned${slot} INCLUDING INDEXES)`,
      `DROP TABLE planned${slot}, alike${slot}`,
    ],
  },
  // At COMMIT, the setting names an object that did not exist when the transaction began, and no longer does.
  'search-configuration': {
    forms: ['transaction'],
    make: ({ slot }) => [
      `CREATE TEXT SEARCH CONFIGURATION search${slot} (COPY = simple)`,
      `SET LOCAL default_text_search_config = 'h.search${slot}'`,
      `DROP TEXT SEARCH CONFIGURATION search${slot}`,
    ],
  },
  'create-index': { make: ({ random }) => [`CREATE INDEX ON t (${random.pick(['n', '(id / 3), n', 'n DESC, id'])})`] },
  'concurrent-index': {
    forms: ['autocommit'],
    fits: ({ isPartitioned }) => !isPartitioned,
    // If the keys are not unique, only PostgreSQL leaves an invalid index (docs/sql-reference.md). Both sides then run the same
    // commands to remove it, because event triggers record them.
    make: ({ random, slot }) =>
      random.chance(0.5)
        ? ['CREATE INDEX CONCURRENTLY ON t (n, id)']
        : [
            `CREATE UNIQUE INDEX CONCURRENTLY unique${slot} ON t (n, id)`,
            `DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('unique${slot}') AND indisvalid) THEN CREATE INDEX IF NOT EXISTS unique${slot} ON t (id); DROP INDEX unique${slot}; END IF; END $$`,
          ],
  },
  // REINDEX is local, and changes the order in which LIKE names the copies.
  'like-after-reindex': {
    forms: ['autocommit'],
    make: ({ slot }) => [
      `CREATE TABLE model${slot} (n int)`,
      `CREATE INDEX tree${slot} ON model${slot} (n)`,
      `CREATE INDEX ON model${slot} USING hash (n)`,
      `REINDEX INDEX CONCURRENTLY tree${slot}`,
      `CREATE TABLE modelled${slot} (LIKE model${slot} INCLUDING ALL)`,
    ],
  },
  // The index's expression fails for a deleted row, which an old snapshot can still see.
  'index-after-cleanup': {
    weight: 3,
    forms: ['autocommit'],
    make: ({ slot }) => [
      `CREATE TABLE items${slot} (id int PRIMARY KEY, code text)`,
      `INSERT INTO items${slot} VALUES (1, '1'), (2, 'n/a')`,
      `DELETE FROM items${slot} WHERE id = 2`,
      `CREATE INDEX ON items${slot} ((code::int))`,
    ],
  },
  'replace-key': {
    fits: (table) => isHeap(table) && table.has('primary-key') && !table.has('virtual-column') && !table.has('cdc'),
    make: ({ some }) => [
      'ALTER TABLE t DROP CONSTRAINT t_key CASCADE',
      `UPDATE t SET n = (n + 1) % 10 WHERE ${some}`,
      'ALTER TABLE t ADD CONSTRAINT t_key PRIMARY KEY (id)',
    ],
  },
  'replica-identity': {
    fits: (table) => isHeap(table) && hasPrimaryKey(table) && !table.has('virtual-column') && !table.has('cdc'),
    make: ({ random }) => [`ALTER TABLE t REPLICA IDENTITY ${random.pick(['FULL', 'DEFAULT', 'NOTHING'])}`],
  },
  'rename-column': {
    make: ({ some }) => [
      'ALTER TABLE t RENAME pad TO padding',
      `UPDATE t SET padding = 'p' WHERE ${some}`,
      'ALTER TABLE t RENAME padding TO pad',
    ],
  },
  'rename-table': {
    // With publish_via_partition_root, the plain server may keep sending the former name of a partitioned table.
    fits: ({ isPartitioned, has }) => !isPartitioned || !has('cdc'),
    make: (context) => [
      'ALTER TABLE t RENAME TO "T 2"',
      insert(context, context.fresh, '"T 2"'),
      'ALTER TABLE "T 2" RENAME TO t',
    ],
  },
  'rotate-table': {
    weight: 2,
    fits: isReplaceable,
    make: ({ slot, random, identify }) => [
      `ALTER TABLE t RENAME TO old${slot}`,
      `CREATE TABLE t AS TABLE old${slot}${random.pick(['', ' WITH NO DATA'])}`,
      ...identify('t'),
    ],
  },
  'copy-table': {
    make: ({ slot, some, random }) => [
      random.pick([
        `CREATE TABLE copy${slot} AS SELECT * FROM t WHERE ${some}`,
        `SELECT * INTO copy${slot} FROM t WHERE ${some}`,
      ]),
    ],
    forms: ['autocommit', 'extended', 'transaction', 'string'],
  },
  'copy-and-drop': {
    make: ({ slot }) => [
      `CREATE TABLE copy${slot} AS TABLE t`,
      `CREATE TABLE kept${slot} AS TABLE copy${slot}`,
      `DROP TABLE copy${slot}`,
    ],
  },
  'materialized-view': {
    make: ({ slot, some }) => [
      `CREATE MATERIALIZED VIEW view${slot} AS SELECT * FROM t`,
      `DELETE FROM t WHERE ${some}`,
      `REFRESH MATERIALIZED VIEW view${slot}`,
    ],
  },
  'undone-ddl': {
    forms: ['transaction'],
    make: ({ some }) => [
      'SAVEPOINT d',
      'ALTER TABLE t RENAME n TO m',
      `UPDATE t SET m = 0 WHERE ${some}`,
      'ROLLBACK TO d',
    ],
  },
  'reattach-partition': {
    weight: 3,
    // An index whose function writes is invalid on some nodes (docs/sql-reference.md). If the origin is one of them, ATTACH builds another.
    fits: ({ has }) => (has('range-partitions') || has('attached-partition')) && !has('writing-index'),
    make: () => [
      'ALTER TABLE t DETACH PARTITION t_0',
      'UPDATE t_0 SET n = (n + 1) % 10',
      'ALTER TABLE t ATTACH PARTITION t_0 FOR VALUES FROM (MINVALUE) TO (7)',
    ],
  },
  'rename-label': {
    weight: 3,
    fits: ({ has }) => has('enum') || has('hash-by-enum'),
    make: ({ some }) => [
      `ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'`,
      `UPDATE t SET n = (n + 1) % 10 WHERE ${some}`,
      `ALTER TYPE mood RENAME VALUE 'blue' TO 'sad'`,
    ],
  },
  'rename-named': {
    weight: 3,
    fits: ({ has }) => has('regclass') || has('regtype'),
    make: ({ some }) => [
      'ALTER TABLE named RENAME TO renamed',
      `UPDATE t SET n = (n + 1) % 10 WHERE ${some}`,
      'ALTER TABLE renamed RENAME TO named',
    ],
  },
  'restart-identity': {
    make: ({ slot }) => [
      `CREATE TABLE numbered${slot} (id serial PRIMARY KEY)`,
      `INSERT INTO numbered${slot} SELECT FROM generate_series(1, 3)`,
      `TRUNCATE numbered${slot} RESTART IDENTITY`,
      `INSERT INTO numbered${slot} DEFAULT VALUES`,
    ],
  },
  // The new owner could not become the role that writes (docs/sql-reference.md).
  'change-owner': { weight: 0.5, fits: ({ has }) => !has('index-by-role'), make: () => ['ALTER TABLE t OWNER TO app'] },
  comment: { make: () => [`COMMENT ON TABLE t IS 'references; drop'`] },
  maintenance: {
    forms: ['autocommit'],
    // VACUUM cannot replicate the writes of an index's function (docs/sql-reference.md).
    fits: ({ has }) => !has('writing-index'),
    make: ({ random }) => [random.pick(['VACUUM FULL t', 'VACUUM ANALYZE t', 'REINDEX TABLE t'])],
  },
}
