/**
 * Determines which tables DDL in an explicit transaction will lock against writers, for the table reservation that is
 * requested before it runs (docs/adr/0018).
 */

-- Returns the given tables with their partitions and children. If `drops` is true, it adds the tables on the other side
-- of a foreign key, whose triggers are dropped too. Tables that this transaction created are excluded, because no other
-- transaction can see them. They are recognized by their system columns, which keep the xmin of the table's creation.
CREATE OR REPLACE FUNCTION allwrite.turn_reach(relations oid[], drops boolean) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  WITH RECURSIVE tables AS (
    SELECT r.relation FROM unnest(relations) AS r (relation)
    UNION SELECT i.inhrelid FROM tables t, LATERAL (SELECT * FROM pg_inherits WHERE inhparent = t.relation OFFSET 0) i
  ), reached AS (
    SELECT relation FROM tables
    UNION SELECT CASE WHEN k.conrelid = t.relation THEN k.confrelid ELSE k.conrelid END
      FROM tables t JOIN pg_constraint k ON k.contype = 'f' AND t.relation IN (k.conrelid, k.confrelid) WHERE drops
  )
  SELECT string_agg(concat(n.nspname, '.', c.relname), E'\n' ORDER BY n.nspname, c.relname)
    FROM reached r, LATERAL (SELECT * FROM pg_class WHERE oid = r.relation OFFSET 0) c, LATERAL (SELECT * FROM pg_namespace WHERE oid = c.relnamespace OFFSET 0) n
   WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't'
     AND NOT EXISTS (SELECT FROM pg_attribute a
                      WHERE a.attrelid = c.oid AND a.attname = 'tableoid' AND allwrite.own_write(a.xmin) OFFSET 0)
$$;

-- Resolves a name of statement/ddl-tables.ts with the caller's search_path. A quoted name yields that relation, or the
-- table of that index. After a keyword, it yields the tables that a rename of the object locks (changed-objects.sql).
CREATE OR REPLACE FUNCTION allwrite.tables_named(name text) RETURNS SETOF oid
LANGUAGE plpgsql STABLE ROWS 1 AS $$
DECLARE
  object text := pg_catalog.regexp_replace(name, '^[A-Z]+ ', '');
  relation oid;
BEGIN
  CASE pg_catalog.split_part(name, ' ', 1)
    WHEN 'INDEX' THEN RETURN QUERY SELECT pg_catalog.unnest(allwrite.tables_keyed_by('pg_catalog.pg_class', pg_catalog.to_regclass(object)));
    WHEN 'SCHEMA' THEN RETURN QUERY SELECT pg_catalog.unnest(allwrite.tables_keyed_by('pg_catalog.pg_namespace', pg_catalog.to_regnamespace(object)));
    WHEN 'ENUM' THEN RETURN QUERY SELECT pg_catalog.unnest(allwrite.tables_keyed_by('pg_catalog.pg_enum', pg_catalog.to_regtype(object)));
    ELSE
      relation := pg_catalog.to_regclass(name);
      RETURN NEXT coalesce((SELECT x.indrelid FROM pg_catalog.pg_index x WHERE x.indexrelid = relation), relation);
  END CASE;
END $$;

-- Returns the isolation level, followed by one line per table. names: a JSON array of the names in the statement,
-- resolved with the caller's search_path. If a name cannot be looked up, no tables are returned, and the statement
-- itself reports the error.
CREATE OR REPLACE FUNCTION allwrite.turn_tables(names text, drops boolean) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
  level text := pg_catalog.current_setting('transaction_isolation');
BEGIN
  RETURN pg_catalog.concat_ws(E'\n', level, allwrite.turn_reach(ARRAY(
    SELECT allwrite.tables_named(one) FROM pg_catalog.json_array_elements_text(names::pg_catalog.json) AS one), drops));
EXCEPTION WHEN OTHERS THEN
  RETURN level;
END $$;

-- Takes a statement's locks in advance. locks: a JSON array of AdvanceLock. Tables that are missing or that the role
-- may not change are skipped, and the statement reports the error. Returns whether the transaction is at READ
-- COMMITTED and has only read so far.
CREATE OR REPLACE FUNCTION allwrite.lock_first(locks text) RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  fresh boolean := pg_catalog.current_setting('transaction_isolation') IN ('read committed', 'read uncommitted')
    AND allwrite.raw_pg_current_xact_id_if_assigned() IS NULL;
  commands text[];
  command text;
BEGIN
  BEGIN
    commands := ARRAY(
      SELECT pg_catalog.format('LOCK TABLE ONLY %s IN %s MODE', c.oid::pg_catalog.regclass, l.one->>1)
        FROM pg_catalog.json_array_elements(locks::pg_catalog.json) WITH ORDINALITY AS l (one, place)
        CROSS JOIN LATERAL allwrite.tables_named(l.one->>0) AS t (relation)
        CROSS JOIN LATERAL (SELECT * FROM pg_catalog.pg_class WHERE oid = t.relation OFFSET 0) c
       WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
         AND pg_catalog.has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE, MAINTAIN')
         AND coalesce(pg_catalog.has_table_privilege(c.oid, l.one->>2), pg_catalog.pg_has_role(c.relowner, 'USAGE'))
         AND pg_catalog.current_setting('transaction_read_only') = 'off'
       ORDER BY l.place, c.oid
       -- A rename that affects more tables locks none of them (changed-objects.sql).
       LIMIT 1000);
  EXCEPTION WHEN OTHERS THEN
    RETURN false;
  END;
  -- Decoding a value of a table's row type would wait for these locks (features/row-types).
  IF pg_catalog.current_setting('allwrite.row_values', true) OPERATOR(pg_catalog.<>) '' THEN PERFORM allwrite.await_decoding(); END IF;
  FOREACH command IN ARRAY commands LOOP
    EXECUTE command;
  END LOOP;
  RETURN fresh;
END $$;
