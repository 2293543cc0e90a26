/**
 * The objects that generators share. A history creates only those that it uses. Functions that are declared IMMUTABLE
 * but write do so on purpose, as some in real schemas do.
 *
 * @module
 */

const plpgsql = (head: string, body: string): string =>
  `CREATE FUNCTION ${head} LANGUAGE plpgsql AS $$ BEGIN ${body}; END $$`

/** The statements that create each fixture. A fixture may refer to those before it, which are then created too. */
export const fixtures = {
  audit: ['CREATE TABLE audit (event text, detail text)'],
  kinds: ['CREATE TABLE kinds (n int PRIMARY KEY)', 'INSERT INTO kinds SELECT generate_series(0, 9)'],
  named: ['CREATE TABLE named ()'],
  // A temporary table consumes OIDs on one node only.
  mood: [
    `CREATE TYPE mood AS ENUM ('sad', '', 'NULL')`,
    'CREATE TEMP TABLE scratch (a text)',
    'DROP TABLE scratch',
    `ALTER TYPE mood ADD VALUE 'so, "so"' BEFORE 'sad'`,
    `ALTER TYPE mood ADD VALUE 'glad'`,
    `ALTER TYPE mood ADD VALUE 'é'`,
  ],
  required: ['CREATE DOMAIN required AS text NOT NULL'],
  positive: ['CREATE DOMAIN positive AS numeric DEFAULT 1.0 CHECK (VALUE > 0)'],
  pair: ['CREATE TYPE pair AS (a float8, b text[])'],
  letter: ['CREATE DOMAIN document AS xml', 'CREATE TYPE letter AS (body document, pages int)'],
  span: ['CREATE TYPE span AS RANGE (subtype = text)'],
  one: [plpgsql('one() RETURNS int VOLATILE', 'RETURN 1')],
  twice: [plpgsql('twice(i bigint) RETURNS bigint IMMUTABLE', 'RETURN 2 * i')],
  shifted: [plpgsql('shifted(i bigint) RETURNS bigint IMMUTABLE', `RETURN i + current_setting('app.shift')::int`)],
  local_hour: [
    plpgsql('local_hour(i bigint) RETURNS int IMMUTABLE', 'RETURN extract(hour FROM to_timestamp(i % 24 * 3600))'),
  ],
  viewed_local_hour: [
    'CREATE VIEW first_hour AS SELECT extract(hour FROM to_timestamp(0))::int AS hour',
    'GRANT SELECT ON first_hour TO PUBLIC',
    plpgsql('viewed_local_hour(i bigint) RETURNS int IMMUTABLE', 'RETURN (SELECT i % 24 + hour FROM h.first_hour)'),
  ],
  by_table: [
    'CREATE TABLE offsets AS SELECT 7 AS amount',
    'GRANT SELECT ON offsets TO PUBLIC',
    plpgsql('by_table(i bigint) RETURNS bigint IMMUTABLE', 'RETURN (SELECT i + amount FROM h.offsets)'),
  ],
  // PostgreSQL builds an index as the table's owner, so the owner and the writers must get the same result.
  by_role: [plpgsql('by_role(i bigint) RETURNS bigint IMMUTABLE', `RETURN i + (current_user = 'allwrite')::int`)],
  logged: [plpgsql('logged(i bigint) RETURNS bool', `INSERT INTO h.audit VALUES ('check', i); RETURN true`)],
  logged_by_view: [
    'CREATE VIEW logging AS SELECT h.logged(0) AS ok',
    plpgsql('logged_by_view(i bigint) RETURNS bool', 'RETURN (SELECT ok FROM h.logging)'),
  ],
  logged_number: ['CREATE DOMAIN logged_number AS int CHECK (h.logged(VALUE))'],
  // The number of calls of an index function depends on the page layout, so this one logs each value once.
  logged_once: [
    plpgsql(
      'log_once(i bigint) RETURNS void',
      `INSERT INTO h.audit SELECT 'once', i::text EXCEPT SELECT * FROM h.audit WHERE event = 'once'`,
    ),
    // A node on which the index has become invalid stops calling it (docs/sql-reference.md), so the first rows must produce every value.
    plpgsql('logged_once(i bigint) RETURNS bigint IMMUTABLE', 'PERFORM h.log_once(i % 4); RETURN i'),
  ],
  audit_row: [
    plpgsql(
      'audit_row() RETURNS trigger',
      `INSERT INTO h.audit VALUES (tg_op, concat(old.id, '>', new.id)); RETURN NULL`,
    ),
  ],
  audit_statement: [
    plpgsql(
      'audit_statement() RETURNS trigger',
      'INSERT INTO h.audit SELECT tg_op, count(*) FROM changed; RETURN NULL',
    ),
  ],
  adjust_row: [
    plpgsql(
      'adjust_row() RETURNS trigger',
      'IF new.id % 11 = 5 THEN RETURN NULL; END IF; new.n := (new.n + 3) % 10; RETURN new',
    ),
  ],
  // The names of TOAST tables and of internal triggers contain OIDs.
  audit_drop: [
    plpgsql(
      'audit_drop() RETURNS event_trigger',
      `INSERT INTO h.audit SELECT tg_tag, object_identity FROM pg_event_trigger_dropped_objects() WHERE schema_name = 'h' AND object_type <> 'trigger'`,
    ),
  ],
  // In a cluster, setval() can fire an event trigger, and that of a REINDEX with several transactions cannot write (docs/sql-reference.md).
  audit_command: [
    plpgsql(
      'audit_command() RETURNS event_trigger',
      `IF tg_tag = 'REINDEX' THEN RETURN; END IF; INSERT INTO h.audit SELECT tg_event, tg_tag WHERE tg_tag <> 'ALTER SEQUENCE'`,
    ),
  ],
} satisfies Record<string, readonly string[]>

export type Fixture = keyof typeof fixtures

/** Returns the statements that create the fixtures, and the fixtures to which they refer as `h.name`. */
export const createFixtures = (used: ReadonlySet<string>): { readonly sql: string; readonly generator: string }[] => {
  const needed = new Set(used)
  const all = Object.entries(fixtures)
  for (const [name, statements] of all.toReversed())
    if (needed.has(name)) for (const [, other = ''] of statements.join(' ').matchAll(/\bh\.(\w+)/g)) needed.add(other)
  return all
    .filter(([name]) => needed.has(name))
    .flatMap(([, statements]) => statements.map((sql) => ({ sql, generator: 'set-up' })))
}

/** Writers and readers of an index on `local_hour` need the same zone. Otherwise a lookup's result depends on its plan. */
export const setLocalZone = `SET timezone = 'Asia/Tokyo'`
