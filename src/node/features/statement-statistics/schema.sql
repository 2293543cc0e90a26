/**
 * The functions that replace those of the extension pg_stat_statements. They get the entries of all nodes from the
 * agent (index.ts).
 */

-- The library's own functions, which work even if the extension is in another database.
DO $$
BEGIN
  CREATE OR REPLACE FUNCTION allwrite.local_statements(showtext boolean) RETURNS TABLE (
    userid oid, dbid oid, toplevel boolean, queryid bigint, query text, @definitions@,
    stats_since timestamptz, minmax_stats_since timestamptz)
  LANGUAGE c STRICT AS '$libdir/pg_stat_statements', 'pg_stat_statements_1_12';
  CREATE OR REPLACE FUNCTION allwrite.reset_local_statements(oid, oid, bigint, boolean) RETURNS timestamptz
  LANGUAGE c STRICT AS '$libdir/pg_stat_statements', 'pg_stat_statements_reset_1_11';
  REVOKE ALL ON FUNCTION allwrite.reset_local_statements FROM PUBLIC;
EXCEPTION WHEN undefined_file THEN
  NULL;
END $$;

-- One row for each statement, node and period between crashes. Rows of one statement have the same `statement`, even if
-- the caller may not see its queryid.
CREATE OR REPLACE FUNCTION allwrite.statements_by_node(showtext boolean DEFAULT true) RETURNS TABLE (
  statement integer, node text, userid oid, dbid oid, toplevel boolean, queryid bigint, query text, @definitions@,
  stats_since timestamptz, minmax_stats_since timestamptz)
LANGUAGE sql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
  SELECT e.statement, 'n' || e.node, e.userid, e.dbid, e.toplevel, e.queryid, e.query, @unpacked@,
         e.since, e."minmaxSince"
    FROM json_to_recordset(allwrite.ask_cluster('@request@ read ' || $1)) AS e (
      statement integer, node integer, userid oid, dbid oid, toplevel boolean, queryid bigint, query text,
      counters numeric[], since timestamptz, "minmaxSince" timestamptz)
$$;

-- If the library is not preloaded, its own functions raise the error that says so.
CREATE OR REPLACE FUNCTION allwrite.shares_statements() RETURNS boolean LANGUAGE sql STABLE
RETURN allwrite.has_agent() AND NOT coalesce(pg_settings_get_flags('pg_stat_statements.max') @> '{NO_SHOW_ALL}', true);

CREATE OR REPLACE FUNCTION allwrite.cluster_statements(showtext boolean) RETURNS TABLE (
  userid oid, dbid oid, toplevel boolean, queryid bigint, query text, @definitions@,
  stats_since timestamptz, minmax_stats_since timestamptz)
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT allwrite.shares_statements() THEN
    RETURN QUERY SELECT * FROM allwrite.local_statements(showtext);
    RETURN;
  END IF;
  RETURN QUERY
    SELECT p.userid, p.dbid, p.toplevel, p.queryid, min(p.query), @combined@,
           min(p.stats_since), min(p.minmax_stats_since)
      FROM allwrite.statements_by_node(showtext) p GROUP BY p.statement, p.userid, p.dbid, p.toplevel, p.queryid;
END $$;

CREATE OR REPLACE FUNCTION allwrite.reset_statements(oid, oid, bigint, boolean) RETURNS timestamptz
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT allwrite.shares_statements() THEN RETURN allwrite.reset_local_statements($1, $2, $3, $4); END IF;
  RETURN allwrite.ask_cluster(concat_ws(' ', '@request@ reset', $1, $2, $3, $4)) #>> '{}';
END $$;

-- Replaces the extension's C functions on this node. The agent accepts a reset only from a superuser, so that function
-- runs as its owner, and its own privileges decide who may call it.
CREATE OR REPLACE FUNCTION allwrite.replace_statement_functions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE found_function record;
BEGIN
  FOR found_function IN
    SELECT p.oid, p.proname = 'pg_stat_statements_reset' AS is_reset FROM pg_proc p
     WHERE p.proname IN ('pg_stat_statements', 'pg_stat_statements_reset') AND p.probin = '$libdir/pg_stat_statements'
       AND p.prosrc IN ('pg_stat_statements_1_12', 'pg_stat_statements_reset_1_11')
       -- This table has a row from cluster version 6 on. Until then, the node may return to release 0.5.0.
       AND EXISTS (SELECT FROM allwrite.oid_node)
  LOOP
    UPDATE pg_proc SET prolang = (SELECT l.oid FROM pg_language l WHERE l.lanname = 'sql'), probin = NULL,
        proparallel = 'u', prosecdef = found_function.is_reset, prosrc = CASE WHEN found_function.is_reset
          THEN 'SELECT allwrite.reset_statements($1, $2, $3, $4)'
          ELSE 'SELECT * FROM allwrite.cluster_statements($1)' END
     WHERE oid = found_function.oid;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.replace_statement_functions() FROM PUBLIC;
