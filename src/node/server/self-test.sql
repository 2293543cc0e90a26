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

-- ### change the OIDs of new objects
CREATE TYPE e AS ENUM ('a', 'b');
CREATE FUNCTION f(e) RETURNS text LANGUAGE sql RETURN upper($1::text);
CREATE UNLOGGED TABLE t (id int PRIMARY KEY, v e DEFAULT 'b' CHECK (f(v) <> 'A'));
CREATE VIEW w AS SELECT id, f(v) FROM t;
DO $$
DECLARE moves jsonb;
BEGIN
  SELECT jsonb_object_agg(c.catalog::text, c.oids) INTO moves FROM (
    SELECT o.catalog, jsonb_object_agg(o.oid::text, pg_nextoid(o.catalog, 'oid', i.indexrelid)::bigint) AS oids
      FROM (SELECT tableoid, oid FROM pg_class WHERE relnamespace = '"allwrite self-test"'::regnamespace
            UNION ALL SELECT tableoid, oid FROM pg_type WHERE typnamespace = '"allwrite self-test"'::regnamespace
            UNION ALL SELECT tableoid, oid FROM pg_proc WHERE pronamespace = '"allwrite self-test"'::regnamespace
           ) o (catalog)
      JOIN pg_index i ON i.indrelid = o.catalog AND i.indisprimary GROUP BY o.catalog) c;
  PERFORM allwrite.renumber(moves, true);
  ASSERT (SELECT count(*) FROM allwrite.oid_moves(moves) m
           WHERE m.new IN (to_regclass('t'), to_regclass('t_pkey'), to_regtype('e'), to_regproc('f'))) = 4;
END $$;
INSERT INTO t VALUES (1), (1) ON CONFLICT (id) DO NOTHING;
DO $$ BEGIN ASSERT (SELECT string_agg(w::text, '') FROM w) = '(1,B)'; END $$;

-- ### replace the input and output functions of tid
DELETE FROM allwrite.ctid_mark;
INSERT INTO allwrite.ctid_mark VALUES (1);
SELECT allwrite.use_ctid_marks();
SET LOCAL allwrite.exact_output = off;
CREATE UNLOGGED TABLE t (id int);
INSERT INTO t VALUES (7), (8);
DO $$ BEGIN
  ASSERT (SELECT ctid::text FROM t WHERE id = 8) = '(0,002)', 'the output has no mark';
  ASSERT (SELECT id FROM t WHERE ctid = '(0,002)') = 8, 'the input keeps its mark';
  ASSERT (SELECT right(encode(array_send(ARRAY[ctid]), 'hex'), 4) FROM t WHERE id = 8) = to_hex(10574);
END $$;

-- ### change the bounds of a sequence
CREATE UNLOGGED SEQUENCE s CYCLE;
SELECT nextval('s');
SELECT allwrite.enforce_range('s'::regclass, 1, 2,
  jsonb_populate_record(NULL::allwrite.sequence, '{"name": "self-test", "increment": 1, "user_min": 1}'));
DO $$ BEGIN ASSERT nextval('s') = 2; END $$;
DO $$ BEGIN
  ASSERT nextval('s') IS NULL, 'the sequence has left its range';
EXCEPTION WHEN sequence_generator_limit_exceeded THEN NULL;
END $$;

-- ### move a built-in function and replace it
-- The installation makes this edit for other functions (catalog/sql/builtins.ts).
CREATE VIEW earlier AS SELECT pg_catalog.to_hex(255) AS v;
UPDATE pg_proc SET proname = 'raw_to_hex', pronamespace = '"allwrite self-test"'::regnamespace
 WHERE oid = 'pg_catalog.to_hex(integer)'::regprocedure;
CREATE FUNCTION pg_catalog.to_hex(integer) RETURNS text LANGUAGE sql RETURN 'replaced ' || raw_to_hex($1);
DO $$ BEGIN ASSERT to_hex(255) = 'replaced ff' AND (SELECT v FROM earlier) = 'ff'; END $$;
