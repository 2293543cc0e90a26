/**
 * The catalog's part of the proof that a value of an INSERT was generated, and not computed from data (index.ts).
 *
 * A stored expression is a parse tree in text form. Its constants are printed as bytes, so none can hide a node or a call.
 */

-- Returns the functions that an expression calls, directly or through operators.
CREATE OR REPLACE FUNCTION allwrite.functions_of_default(expression pg_node_tree) RETURNS SETOF pg_proc
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT p FROM regexp_matches(expression::text, ':(?:op)?funcid ([0-9]+)', 'g') m JOIN pg_proc p ON p.oid = m[1]::oid
$$;

-- Returns true if the function's result depends only on its arguments, the clock, a random number or a sequence's next
-- value. A user's function never qualifies, because it can read tables even if it is declared IMMUTABLE.
CREATE OR REPLACE FUNCTION allwrite.reads_no_data(p pg_proc) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN p.oid < 16384 THEN p.provolatile = 'i' OR p.proname IN (
      'nextval', 'regclass', 'random', 'random_normal', 'gen_random_uuid', 'uuidv4', 'uuidv7',
      'now', 'transaction_timestamp', 'statement_timestamp', 'clock_timestamp', 'timeofday',
      'date', 'time', 'timetz', 'timestamp', 'timestamptz', 'timezone', 'date_trunc', 'date_part', 'extract', 'to_char',
      'timestamptz_pl_interval', 'timestamptz_mi_interval', 'concat', 'concat_ws', 'format', 'textanycat', 'anytextcat')
    -- Only a superuser can create a function in C.
    ELSE coalesce((p.probin, p.prosrc) IN (
      ('$libdir/uuid-ossp', 'uuid_generate_v1'), ('$libdir/uuid-ossp', 'uuid_generate_v1mc'), ('$libdir/uuid-ossp', 'uuid_generate_v4'),
      ('$libdir/pgcrypto', 'pg_random_uuid'), ('$libdir/pgcrypto', 'pg_random_bytes')), false)
  END
$$;

-- Returns the columns that an UPDATE can set, and whether the INSERT has generated their values. Returns no row if a rule or a
-- user's trigger takes part in the INSERT or would see the UPDATE, or if the description (statement.ts) does not fit the table.
--
-- If other code of the statement may have read a sequence's new value, as in DEFAULT 'A-' || currval('id_seq'), the column that
-- allocated the value does not count. Restoring it alone would make the row inconsistent.
CREATE OR REPLACE FUNCTION allwrite.insert_columns(target oid, description jsonb)
RETURNS TABLE (table_name text, number smallint, name text, is_generated boolean)
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
  WITH listed AS (
    SELECT l.name, l.position FROM jsonb_array_elements_text(nullif(description -> 'columns', 'null')) WITH ORDINALITY l (name, position)),
  attribute AS (
    SELECT a.attnum, a.attname, a.attgenerated, a.attidentity, coalesce(d.adbin, t.typdefaultbin) AS expression,
           CASE WHEN EXISTS (SELECT FROM listed) THEN (SELECT min(l.position) FROM listed l WHERE l.name = a.attname::text)
                ELSE row_number() OVER (ORDER BY a.attnum) END AS position
      FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
     WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped),
  defaulted AS (
    SELECT a.attnum,
           a.attidentity <> '' OR a.expression IS NOT NULL AND calls.reads_no_data AND NOT EXISTS (
             SELECT FROM regexp_matches(a.expression::text, '[{]([A-Z]+)', 'g') node WHERE node[1] NOT IN (
               'CONST', 'FUNCEXPR', 'NAMEDARGEXPR', 'OPEXPR', 'SQLVALUEFUNCTION', 'RELABELTYPE', 'COERCEVIAIO', 'COERCETODOMAIN',
               'COLLATEEXPR', 'COALESCEEXPR', 'CASEEXPR', 'CASEWHEN', 'CASETESTEXPR', 'BOOLEXPR', 'NULLTEST')) AS generates,
           a.attidentity <> '' OR calls.allocates AS allocates,
           calls.may_read_sequences
      FROM attribute a, LATERAL (
        SELECT count(*) FILTER (WHERE NOT allwrite.reads_no_data(p)) = 0 AS reads_no_data,
               count(*) FILTER (WHERE p.proname = 'nextval') > 0 AS allocates,
               count(*) FILTER (WHERE p.proname IN ('currval', 'lastval') OR p.oid >= 16384 AND NOT allwrite.reads_no_data(p)) > 0 AS may_read_sequences
          FROM allwrite.functions_of_default(a.expression) p) calls
     WHERE a.attgenerated = '' AND (description -> 'supplied' -> (a.position - 1)::int)::boolean IS NOT TRUE)
  SELECT format('%I.%I', n.nspname, c.relname), a.attnum, quote_ident(a.attname),
         coalesce(d.generates AND NOT (d.allocates AND ((description -> 'mayReadSequences')::boolean
                                                        OR EXISTS (SELECT FROM defaulted WHERE may_read_sequences))), false)
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace CROSS JOIN attribute a LEFT JOIN defaulted d USING (attnum)
   WHERE c.oid = target AND c.relkind = 'r' AND NOT c.relhasrules AND a.attgenerated = '' AND a.attidentity <> 'a'
     AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = target AND NOT t.tgisinternal)
     AND NOT EXISTS (SELECT l.name FROM listed l EXCEPT SELECT attname::text FROM attribute)
$$;
