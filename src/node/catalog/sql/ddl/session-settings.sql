/**
 * The parts of the client's session that other nodes need in order to replay a DDL command.
 */

-- The settings that can change the meaning of a command. Timeouts, logging and planner settings stay with the session.
-- It has no SET clause because it must see the caller's search_path, so every name and operator is qualified.
CREATE OR REPLACE FUNCTION allwrite.semantic_settings() RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN (SELECT pg_catalog.jsonb_object_agg(r.name, r.value) FROM (
    SELECT name, pg_catalog.current_setting(name) AS value FROM pg_catalog.unnest('{
      search_path, default_tablespace, default_table_access_method, default_toast_compression, row_security, createrole_self_grant, password_encryption,
      DateStyle, IntervalStyle, TimeZone, timezone_abbreviations, lc_monetary, lc_numeric, lc_time, icu_validation_level, default_text_search_config,
      bytea_output, extra_float_digits, xmlbinary, xmloption,
      standard_conforming_strings, backslash_quote, array_nulls, transform_null_equals, quote_all_identifiers}'::pg_catalog.text[]) AS name
    -- The origin has checked the body, or was told not to. The objects that it names may be temporary.
    UNION ALL SELECT 'check_function_bodies', 'off') r);
END $$;

-- The memory, worker and extension settings that the session has chosen. Other nodes must not audit its commands again.
CREATE OR REPLACE FUNCTION allwrite.chosen_settings() RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(jsonb_object_agg(s.name, current_setting(s.name)), '{}') FROM pg_show_all_settings() s
   WHERE s.source = ANY ('{global, database, user, database user, client, session}')
     AND s.context IN ('user', 'superuser') AND NOT starts_with(s.name, 'pgaudit.')
     AND (s.category = 'Customized Options' OR starts_with(s.name, 'max_parallel_')
          OR s.name IN ('work_mem', 'maintenance_work_mem', 'hash_mem_multiplier'))
$$;

CREATE OR REPLACE FUNCTION allwrite.session_settings() RETURNS jsonb
LANGUAGE sql STABLE RETURN allwrite.semantic_settings() || allwrite.chosen_settings();

-- Returns whether a command on these relations has processed no rows and called no extension's library. If it has run
-- no user code either, only semantic_settings() can affect its replay.
CREATE OR REPLACE FUNCTION allwrite.is_catalog_only(relations oid[]) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  SELECT NOT EXISTS (SELECT FROM (SELECT oid FROM pg_class WHERE oid = ANY ($1) AND relkind IN ('r', 'm') OFFSET 0) c
                      WHERE pg_relation_size(c.oid) > 0)
     AND NOT EXISTS (SELECT FROM pg_get_loaded_modules() m WHERE split_part(m.file_name, '.', 1) <> ALL (
                       '{plpgsql, pg_walinspect, pg_stat_statements, auto_explain, pg_prewarm, pgaudit}'))
$$;
REVOKE ALL ON FUNCTION allwrite.is_catalog_only(oid[]) FROM PUBLIC;

-- The custom settings (app.tenant) that functions called by the command may read. PostgreSQL cannot list them, so the candidates are all dotted
-- string literals in the command and in the functions that call current_setting(). Those that indexes read are added.
CREATE OR REPLACE FUNCTION allwrite.asked_settings(statement text) RETURNS jsonb
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  WITH readers AS MATERIALIZED (
    SELECT CASE WHEN p.prosqlbody IS NULL THEN p.prosrc ELSE pg_get_function_sqlbody(p.oid) END AS source FROM pg_proc p
     WHERE p.oid >= 16384 AND p.pronamespace <> 'allwrite'::regnamespace AND NOT (p.pronamespace = 'pg_catalog'::regnamespace AND p.proowner = 10)
       -- Printing a SQL-standard body locks the tables that it reads. 2077 and 3294 are the OIDs of current_setting().
       AND (p.prosqlbody::text ~ ':funcid (2077|3294) ' OR strpos(lower(p.prosrc), 'current_setting') > 0))
  SELECT coalesce(jsonb_object_agg(name, current_setting(name, true)), '{}')
         || coalesce(allwrite.index_settings(), '{}')
    FROM (SELECT DISTINCT lower(m[1]) AS name FROM (SELECT source FROM readers UNION ALL SELECT statement) s,
                 regexp_matches(s.source, '''([[:alpha:]_][\w$]*(?:\.[[:alpha:]_][\w$]*)+)''', 'g') m) n
   -- Only placeholders: session_settings() has those that an extension defines, and some of them are for superusers.
   WHERE name NOT LIKE 'allwrite.%' AND pg_settings_get_flags(name) @> '{NO_SHOW_ALL}'
$$;

-- The values for `SET name FROM CURRENT` clauses, as facts for catalog/resolve.ts. Call it before any other SET clause of ours is in force.
CREATE OR REPLACE FUNCTION allwrite.from_current(statement text) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF strpos(lower(statement), 'current') = 0 THEN RETURN '{}'; END IF;
  RETURN (SELECT jsonb_strip_nulls(jsonb_build_object('current', jsonb_object_agg(name, current_setting(name, true))))
    FROM (SELECT lower(translate(m[1], E'" \t\r\n', '')) AS name FROM regexp_matches(statement, '\mset\s+([\w$"]+(?:\s*\.\s*[\w$"]+)*)\s+from\s+current\M', 'gi') m) n);
END $$;
