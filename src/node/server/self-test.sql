/**
 * Tests Allwrite's catalog edits (self-test.ts). Each test calls the function that makes the edit, and then checks the
 * effect with ordinary SQL. Tables are unlogged, so that no row reaches logical decoding.
 */

-- ### hide a table's rows and stub its functions
CREATE UNLOGGED TABLE t (id int);
INSERT INTO t VALUES (1), (2);
CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 7';
SELECT allwrite.suspend_evaluation('{"\"allwrite self-test\".t"}', '{"\"allwrite self-test\".f()"}');
DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM t) AND f() IS NULL; END $$;
CREATE INDEX ON t (id);
SELECT allwrite.resume_evaluation();
SET LOCAL enable_seqscan = off;
DO $$ BEGIN ASSERT (SELECT sum(id) FROM t WHERE id > 0) = 3 AND f() = 7; END $$;

-- ### exchange a table's files
CREATE UNLOGGED TABLE t (id int PRIMARY KEY, v text);
INSERT INTO t VALUES (1);
ALTER TABLE t SET LOGGED;
SELECT allwrite.empty_table('"allwrite self-test".t');
DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM t); END $$;

-- ### build an index from a copy of its catalog rows
CREATE UNLOGGED TABLE t (id int);
CREATE INDEX t_id ON t (id);
INSERT INTO t VALUES (1), (2), (4);
DELETE FROM t WHERE id = 2;
SELECT allwrite.reindex_live_rows('t_id');
DO $$ BEGIN ASSERT (SELECT reltuples FROM pg_class WHERE oid = 't_id'::regclass) = 2; END $$;

-- ### set the value of an added column
CREATE UNLOGGED TABLE t (id int);
INSERT INTO t VALUES (1);
ALTER TABLE t ADD COLUMN v text DEFAULT 'here';
SELECT allwrite.set_missing('"allwrite self-test".t', 'v', '{origin}');
DO $$ BEGIN ASSERT (SELECT t::text FROM t) = '(1,origin)'; END $$;

-- ### exchange the query of a materialized view
CREATE TYPE pair AS (a int, b text);
CREATE MATERIALIZED VIEW m AS SELECT ROW(1, 'here')::pair AS p WITH NO DATA;
SELECT allwrite.begin_refresh('"allwrite self-test".m');
INSERT INTO allwrite.refreshed_rows VALUES (ROW(2, 'origin'));
SELECT allwrite.end_refresh('"allwrite self-test".m', false, allwrite.consume_oids(1), '');
DO $$ BEGIN ASSERT (SELECT (p).b FROM m) = 'origin' AND pg_get_viewdef('m') ~ 'here'; END $$;

-- ### change the OIDs of enum labels
CREATE TYPE e AS ENUM ('a', 'b');
DO $$
DECLARE wanted oid[];
BEGIN
  wanted := ARRAY(SELECT pg_nextoid('pg_enum', 'oid', 'pg_enum_oid_index') FROM generate_series(1, 2));
  PERFORM allwrite.adopt_label_oids('e', '{}', wanted);
  ASSERT hashenum('b'::e) = hashoid(wanted[2]) AND enum_range(NULL::e)::text = '{a,b}';
END $$;

-- ### create a function from a copy of its catalog row
SELECT allwrite.make_runner('allwrite.run_query(text)', 'tested_runner', 'pg_monitor'::regrole, NULL);
DO $$ BEGIN ASSERT allwrite.tested_runner('SELECT current_user') = 'pg_monitor'; END $$;

-- ### waive the checks of a table
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE UNLOGGED TABLE t (id int CHECK (id > 0), twice int GENERATED ALWAYS AS (2 * id) STORED, p positive);
-- The applier makes these edits (apply/sql-applier/check-bypass.ts).
UPDATE pg_constraint SET contype = 'z' WHERE contypid = 'positive'::regtype;
UPDATE pg_constraint SET conenforced = false WHERE conrelid = 't'::regclass;
UPDATE pg_attribute SET attgenerated = '' WHERE attrelid = 't'::regclass AND attname = 'twice';
UPDATE pg_class SET relhasindex = relhasindex WHERE oid = 't'::regclass;
INSERT INTO t VALUES (-1, 5, -1);
DO $$ BEGIN ASSERT (SELECT t::text FROM t) = '(-1,5,-1)'; END $$;

-- ### write values of a row type through a shadow relation
CREATE UNLOGGED TABLE address (street text, gone int);
INSERT INTO address VALUES ('before');
ALTER TABLE address DROP COLUMN gone, ADD COLUMN zip int DEFAULT 7, ALTER COLUMN street SET (n_distinct = 5);
CREATE UNLOGGED TABLE customer (id int, home address);
INSERT INTO customer SELECT 1, a FROM address a;
SELECT allwrite.settle_triggers('customer'::regclass);
-- As inside a DDL command, whose catalog writes are expected.
SET LOCAL allwrite.ddl_depth = 1;
INSERT INTO customer VALUES (2, ROW('during', 8));
INSERT INTO customer VALUES (3, '(during,9)');
DO $$
DECLARE shadow oid := (SELECT typrelid FROM pg_type WHERE oid = 'address'::regtype);
BEGIN
  ASSERT shadow <> 'address'::regclass, 'the trigger created no shadow';
  ASSERT (SELECT count(DISTINCT to_jsonb(a) - '{attrelid, atthasdef}'::text[]) FROM pg_attribute a
           WHERE a.attrelid IN (shadow, 'address'::regclass) AND a.attnum > 0) = 3, 'the shadow has other attributes';
  ASSERT (SELECT string_agg(home::text, '' ORDER BY id) FROM customer) = '(before,7)(during,8)(during,9)';
END $$;
SELECT allwrite.restore_row_types();
DO $$ BEGIN
  ASSERT (SELECT typrelid FROM pg_type WHERE oid = 'address'::regtype) = 'address'::regclass;
  ASSERT (SELECT string_agg(home::text, '' ORDER BY id) FROM customer) = '(before,7)(during,8)(during,9)';
END $$;
