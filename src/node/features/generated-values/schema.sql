/**
 * The catalog's part of the proof that a value of an INSERT was generated, and not computed from data (index.ts).
 *
 * A stored expression is a parse tree in text form. Its constants are printed as bytes, so none can hide a node or a call.
 */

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

-- Describes the default of each column of a table, which may be that of the column's domain.
--   is_generator   it reads no data
--   sequence       the sequence from which it allocates its one value, if that is known
--   is_nextval     its result is that value itself
CREATE OR REPLACE FUNCTION allwrite.column_defaults(target oid)
RETURNS TABLE (attnum smallint, is_generator boolean, sequence oid, is_nextval boolean, may_use_other_sequences boolean, may_read_clock boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT a.attnum,
         a.attidentity <> '' OR e.tree <> '' AND calls.reads_no_data AND nodes.list <@ ARRAY[
           'CONST', 'FUNCEXPR', 'NAMEDARGEXPR', 'OPEXPR', 'SQLVALUEFUNCTION', 'RELABELTYPE', 'COERCEVIAIO', 'COERCETODOMAIN',
           'COLLATEEXPR', 'COALESCEEXPR', 'CASEEXPR', 'CASEWHEN', 'CASETESTEXPR', 'BOOLEXPR', 'NULLTEST'],
         CASE WHEN used.is_known THEN used.sequence END,
         calls.names <@ '{nextval,int2,int4}' AND nodes.list <@ '{CONST,FUNCEXPR,RELABELTYPE,COERCETODOMAIN}',
         calls.is_opaque OR calls.names && '{currval,lastval}' OR calls.allocations > 0 AND NOT used.is_known,
         -- The first nine SQL value functions are CURRENT_DATE and its relatives.
         calls.is_opaque OR e.tree ~ '[{]SQLVALUEFUNCTION :op [0-8] '
           OR calls.names && '{now,transaction_timestamp,statement_timestamp,clock_timestamp,timeofday,uuidv7,age}'
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum),
         LATERAL (SELECT coalesce(d.adbin::text, t.typdefaultbin::text, '') AS tree) e,
         LATERAL (SELECT ARRAY(SELECT m[1] FROM regexp_matches(e.tree, '[{]([A-Z]+)', 'g') m) AS list) nodes,
         LATERAL (SELECT coalesce(array_agg(p.proname::text), '{}') AS names, count(*) FILTER (WHERE p.proname = 'nextval') AS allocations,
                         count(*) FILTER (WHERE NOT allwrite.reads_no_data(p)) = 0 AS reads_no_data,
                         count(*) FILTER (WHERE NOT allwrite.reads_no_data(p) AND p.proname <> 'current_setting') > 0 AS is_opaque
                    FROM regexp_matches(e.tree, ':(?:op)?funcid ([0-9]+)', 'g') m JOIN pg_proc p ON p.oid = m[1]::oid) calls,
         LATERAL (SELECT min(s.oid) AS sequence, count(*) = 1 AND (a.attidentity <> '' OR calls.allocations = 1) AS is_known FROM pg_class s
                   WHERE s.relkind = 'S' AND s.oid = ANY (ARRAY(
                     SELECT objid FROM pg_depend WHERE (refclassid, refobjid, refobjsubid, deptype) = ('pg_class'::regclass, target, a.attnum, 'i')
                     UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND objid = coalesce(d.oid, t.oid)
                       AND classid = CASE WHEN d.oid IS NULL THEN 'pg_type' ELSE 'pg_attrdef' END::regclass))) used
   WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
$$;

-- Returns true if anything would notice an UPDATE of a row that has just been inserted. A consumer of a publication would receive
-- the replay's values first. A foreign key's action fires the statement triggers of its table even if it changes no row.
CREATE OR REPLACE FUNCTION allwrite.observes_updates(target oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_class c
                  WHERE c.oid = ANY (target || ARRAY(SELECT conrelid FROM pg_constraint WHERE confrelid = target AND confupdtype IN ('c', 'n', 'd')))
                    AND (c.relhasrules OR EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal
                                                     -- The lowest bit marks a row trigger.
                                                     AND (c.oid = target OR t.tgtype & 1 = 0))))
      OR EXISTS (SELECT FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t
                  WHERE p.pubname <> 'allwrite' AND (t.relid = target OR t.relid IN (SELECT relid FROM pg_partition_ancestors(target))))
$$;

-- Returns each column that an INSERT stores, and whether the pool may restore its value. Returns no row if it may restore none, or if
-- the description (insert.ts) does not fit the table.
--
-- If other code of the statement may have read a sequence's new value, as in DEFAULT 'A-' || currval('id_seq'), restoring the column
-- that allocated the value would make the row inconsistent. The same applies to the clock.
CREATE OR REPLACE FUNCTION allwrite.insert_columns(target oid, description jsonb)
RETURNS TABLE (table_name text, number smallint, name text, is_restorable boolean, sequence oid, is_nextval boolean, reads_clock boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH listed AS (
    SELECT l.name, l.position FROM jsonb_array_elements_text(nullif(description -> 'columns', 'null')) WITH ORDINALITY l (name, position)),
  attribute AS (
    SELECT a.attnum, a.attname, a.attgenerated, a.attidentity,
           CASE WHEN EXISTS (SELECT FROM listed) THEN (SELECT min(l.position) FROM listed l WHERE l.name = a.attname::text)
                ELSE row_number() OVER (ORDER BY a.attnum) END AS position
      FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped),
  -- `supplied` tells for each position whether all rows (true), some rows (null) or no row (false) have a value of their own.
  defaulted AS (
    SELECT d.*, s.supplied = 'false' AS in_all_rows FROM attribute a JOIN allwrite.column_defaults(target) d USING (attnum),
           LATERAL (SELECT coalesce(description -> 'supplied' -> (a.position - 1)::int, 'false') AS supplied) s
     WHERE s.supplied <> 'true'),
  others AS (
    SELECT (description -> 'mayUseSequences')::boolean OR EXISTS (SELECT FROM defaulted WHERE may_use_other_sequences) AS use_sequences,
           (description -> 'mayReadClock')::boolean AS read_clock)
  SELECT format('%I.%I', n.nspname, c.relname), a.attnum, quote_ident(a.attname),
         (d.is_generator AND d.in_all_rows AND a.attidentity <> 'a' AND NOT (d.may_read_clock AND others.read_clock)
            AND NOT (others.use_sequences AND (d.sequence IS NOT NULL OR d.may_use_other_sequences))
            AND (a.attidentity = '' OR d.sequence IS NOT NULL)) IS TRUE,
         d.sequence, d.is_nextval IS TRUE, d.may_read_clock IS TRUE
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace CROSS JOIN others CROSS JOIN attribute a LEFT JOIN defaulted d USING (attnum)
   WHERE description <> 'null' AND c.oid = target AND c.relkind = 'r' AND a.attgenerated = '' AND NOT allwrite.observes_updates(target)
     AND NOT EXISTS (SELECT l.name FROM listed l EXCEPT SELECT attname::text FROM attribute)
$$;

-- Fails if statements may read the clock. `tables` is null, or lists the names of the tables whose defaults they may evaluate (clock.ts).
CREATE OR REPLACE FUNCTION allwrite.guard_clock(tables jsonb) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF tables <> 'null' THEN
    PERFORM FROM jsonb_array_elements_text(tables) t (name) LEFT JOIN pg_class c ON c.relname = t.name::name
      WHERE c.oid IS NULL OR EXISTS (SELECT FROM allwrite.column_defaults(c.oid) WHERE may_read_clock);
    IF NOT FOUND THEN RETURN; END IF;
  END IF;
  RAISE EXCEPTION 'could not continue the replayed transaction' USING ERRCODE = '40001', HINT = 'Retry the transaction.',
    DETAIL = 'The statement may read now(), which differs from a timestamp that the transaction has already returned.';
END $$;
