/**
 * Finds the settings that the functions of indexes and partition keys read (ADR 50). Every node evaluates those
 * functions, so a record carries its session's values of the custom ones, and DDL that needs any other is rejected.
 */

-- The custom settings to replicate. Each server fills it from its own catalogs. Until the next start, rows are only
-- inserted, and there is no key, so concurrent DDL never waits here.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.index_setting (name text NOT NULL);
REVOKE ALL ON allwrite.index_setting FROM PUBLIC;

-- Returns the names of the settings that a function's body and stored expressions read, with NULL for each read whose
-- name is not a literal. The OIDs of current_setting() are 2077 and 3294.
CREATE OR REPLACE FUNCTION allwrite.setting_reads(body text, tree text) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT lower(m[1]) FROM regexp_matches(body, '\mcurrent_setting\M(?:"?\s*\(\s*''([\w.]+)''\s*(?:::\s*text\s*)?[,)])?'
                                               '|\mpg_(?:show_all_)?settings\M|(?:^|;|\mbegin)\s*show\s+["\w]', 'gi') m
  -- PostgreSQL's own deparsing would lock tables. A datum is printed as bytes, after a header of four.
  UNION SELECT (SELECT lower(string_agg(chr(b::integer), '')) FROM string_to_table(rtrim(m[1]), ' ') b)
    FROM regexp_matches(tree, format(':relid %s |:funcid %s |', 'pg_settings'::regclass::oid,
                                     'pg_show_all_settings'::regproc::oid) ||
      ':funcid (?:2077|3294) (?:[^{}]*\{CONST :consttype 25 [^][{}]*\[ (?:-?\d+ ){4}((?:[1-9]\d* )+)\])?', 'g') m
$$;

-- Returns the code that these functions may run. In a body that is a string, a name stands for all functions and
-- operators that have it. As in apply/user-code.ts, the functions of extensions are trusted.
-- fixed: the settings of the function's SET clauses. reads: the others among its setting_reads().
DROP FUNCTION IF EXISTS allwrite.reachable_code(oid[]);
CREATE FUNCTION allwrite.reachable_code(functions oid[])
RETURNS TABLE (function oid, body text, tree text, fixed text[], reads text[])
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE seen oid[] := '{}'; called oid[]; names name[];
BEGIN
  WHILE functions <> '{}' LOOP
    seen := seen || functions;
    called := '{}';
    FOR function, body, tree, fixed IN
      SELECT p.oid, p.prosrc, concat(p.prosqlbody, p.proargdefaults),
             ARRAY(SELECT lower(split_part(clause, '=', 1)) FROM unnest(p.proconfig) clause)
        FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
       WHERE p.oid = ANY (functions) AND p.oid >= 16384 AND l.lanname NOT IN ('c', 'internal')
         AND p.pronamespace <> ALL ('{allwrite, pg_catalog}'::regnamespace[])
         AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = p.tableoid AND e.objid = p.oid AND e.deptype = 'e')
    LOOP
      names := allwrite.names_in(body);
      -- Removes the comments, unless other kinds of quotes make them ambiguous. Strings may be dynamic SQL.
      IF body !~ '\$\w*\$|\\''' THEN
        body := regexp_replace(body, '(''[^'']*''|"[^"]*")|--[^\n]*|/\*(?:[^*]|\*(?!/))*\*/', '\1 ', 'g');
      END IF;
      reads := ARRAY(SELECT allwrite.setting_reads(body, tree) EXCEPT SELECT unnest(fixed));
      RETURN NEXT;
      called := called || ARRAY(
        SELECT allwrite.tree_functions(tree)
        UNION SELECT p.oid FROM pg_proc p WHERE p.proname = ANY (names)
        UNION SELECT o.oprcode FROM pg_operator o WHERE o.oid >= 16384 AND strpos(body, o.oprname) > 0);
    END LOOP;
    functions := ARRAY(SELECT unnest(called) EXCEPT SELECT unnest(seen));
  END LOOP;
END $$;

-- The functions that permanent indexes and partition keys call directly. made_by: the transaction that added the call.
CREATE OR REPLACE FUNCTION allwrite.indexed_functions() RETURNS TABLE (relation oid, function oid, made_by xid)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
  -- Nearly every table has triggers that depend on these functions, so the index scans skip them.
  skipped int8multirange := (SELECT range_agg(int8range(f::bigint, f::bigint + 1))
    FROM unnest('{allwrite.before_truncate, allwrite.before_write, allwrite.row_draws}'::regproc[]) f);
BEGIN
  RETURN QUERY
    SELECT d.objid, CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid
                    ELSE (SELECT o.oprcode::oid FROM pg_operator o WHERE o.oid = d.refobjid) END, d.xmin
      FROM (SELECT called.* FROM unnest('{[0, 4294967296)}' - skipped) r, LATERAL (
              SELECT xmin, * FROM pg_depend WHERE refclassid = 'pg_proc'::regclass
                 AND refobjid BETWEEN lower(r)::oid AND (upper(r) - 1)::oid OFFSET 0) called
            UNION ALL SELECT xmin, * FROM pg_depend WHERE refclassid = 'pg_operator'::regclass OFFSET 0) d
     WHERE d.classid = 'pg_class'::regclass AND (SELECT c.relpersistence FROM pg_class c WHERE c.oid = d.objid) <> 't';
END $$;

-- Returns the custom settings that these functions read.
CREATE OR REPLACE FUNCTION allwrite.settings_read_by(functions oid[]) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT DISTINCT n FROM allwrite.reachable_code(functions) c, unnest(c.reads) n
                WHERE n ~ '^(?!allwrite\.)\w+\.')
$$;

-- Every server calls this after DDL that may have changed an index or a function.
CREATE OR REPLACE FUNCTION allwrite.settle_index_settings() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  names text[] := allwrite.settings_read_by(ARRAY(SELECT DISTINCT f.function FROM allwrite.indexed_functions() f));
BEGIN
  IF names = '{}' THEN RETURN; END IF;
  INSERT INTO allwrite.index_setting SELECT unnest(names) EXCEPT SELECT s.name FROM allwrite.index_setting s;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_index_settings() FROM PUBLIC;

-- Other nodes set these values as a superuser, so only settings that any user may set qualify. Until an extension's
-- library is loaded, its settings look like an application's, and their values are unchecked.
CREATE OR REPLACE FUNCTION allwrite.user_setting_values(names text[]) RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN (SELECT jsonb_object_agg(n, current_setting(n)) FROM unnest(names) n, pg_settings_get_flags(n) flags
           WHERE CASE WHEN flags IS NULL THEN false
                      WHEN flags @> '{NO_SHOW_ALL}' THEN split_part(n, '.', 1) NOT IN (SELECT extname FROM pg_extension)
                      ELSE n IN (SELECT lower(s.name) FROM pg_settings s WHERE s.context = 'user') END);
END $$;

-- Returns the session's values of the settings to replicate, or NULL. A capture calls it, so it has no SET clause.
CREATE OR REPLACE FUNCTION allwrite.index_settings() RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER AS $$
DECLARE names pg_catalog.text[] := (SELECT pg_catalog.array_agg(s.name) FROM allwrite.index_setting s);
BEGIN
  -- The transaction's snapshot may be older than the index (index-writes.sql). Any role can change this setting.
  IF pg_catalog.current_setting('allwrite.index_values', true) OPERATOR(pg_catalog.<>) '' THEN
    names := pg_catalog.array_cat(names, ARRAY(
      SELECT n
        FROM pg_catalog.jsonb_object_keys(pg_catalog.current_setting('allwrite.index_values')::pg_catalog.jsonb) n
       WHERE n OPERATOR(pg_catalog.~*) '^(?!allwrite\.)\w+\.'));
  END IF;
  IF names IS NULL THEN RETURN NULL; END IF;
  RETURN allwrite.user_setting_values(names);
END $$;

-- Raises 0A000 if these functions read a built-in setting that a session can change and that records do not carry.
-- The same applies if a name is not a literal. A SET clause gives the setting the same value on all nodes.
CREATE OR REPLACE FUNCTION allwrite.reject_unreplicated_settings(functions oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE call record;
BEGIN
  FOR call IN
    SELECT c.function, name FROM allwrite.reachable_code(functions) c, unnest(c.reads) name
     WHERE name IS NULL OR name <> ALL ('{@replicatedSettings@}')
  LOOP
    IF call.name IS NULL THEN
      RAISE EXCEPTION 'an index or partition key that computes the name of a parameter is not supported'
        USING ERRCODE = '0A000',
          DETAIL = format('Other nodes need the parameter that function %s reads.', call.function::regprocedure),
          HINT = 'Call current_setting() with a literal name, as in current_setting(''app.mode'').';
    END IF;
    CONTINUE WHEN call.name NOT IN ('role', 'session_authorization') AND NOT EXISTS (
      SELECT FROM pg_settings s WHERE lower(s.name) = call.name AND s.context IN ('user', 'superuser'));
    RAISE EXCEPTION 'an index or partition key that depends on parameter "%" is not supported', call.name
      USING ERRCODE = '0A000',
        DETAIL = format('Function %s reads it, and other nodes have another value.', call.function::regprocedure),
        HINT = 'Give the function a SET clause for the parameter, or use a custom setting such as app.mode.';
  END LOOP;
END $$;

-- Called on the origin node after a command. It checks only what the transaction has changed, so that an index from an
-- earlier release does not block other DDL. Returns whether it may have locked more tables.
CREATE OR REPLACE FUNCTION allwrite.check_index_settings(tag text, relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE functions oid[];
BEGIN
  IF split_part(tag, ' ', -1) <> ALL ('{INDEX, TABLE, SCHEMA, FUNCTION, ROUTINE, OPERATOR}') THEN RETURN false; END IF;
  IF split_part(tag, ' ', -1) IN ('INDEX', 'TABLE', 'SCHEMA') THEN
    -- The search takes time for each table of the database, so skip it if these tables have no expression.
    PERFORM FROM pg_index i WHERE i.indrelid = ANY (relations) AND coalesce(i.indexprs, i.indpred) IS NOT NULL
      UNION ALL SELECT FROM pg_partitioned_table p WHERE p.partrelid = ANY (relations) AND p.partexprs IS NOT NULL;
    IF NOT FOUND THEN RETURN false; END IF;
    PERFORM allwrite.observe_index_build(i.indrelid)
       FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
      WHERE i.indrelid = ANY (relations) AND coalesce(i.indexprs, i.indpred) IS NOT NULL AND c.relpersistence <> 't'
        AND CASE WHEN age(c.xmin) <= 0 THEN allwrite.own_write(c.xmin) END;
    functions := ARRAY(SELECT f.function FROM allwrite.indexed_functions() f
                        WHERE CASE WHEN age(f.made_by) <= 0 THEN allwrite.own_write(f.made_by) END);
  ELSE
    functions := ARRAY(
      SELECT c.function FROM allwrite.reachable_code(ARRAY(SELECT f.function FROM allwrite.indexed_functions() f)) c
       WHERE c.function IN (SELECT coalesce(o.oprcode::oid, d.objid) FROM pg_event_trigger_ddl_commands() d
                              LEFT JOIN pg_operator o ON o.tableoid = d.classid AND o.oid = d.objid));
    IF functions = '{}' THEN RETURN false; END IF;
    relations := NULL;
  END IF;
  PERFORM allwrite.reject_unreplicated_settings(functions);
  IF functions <> '{}' THEN PERFORM allwrite.settle_index_settings(); END IF;
  RETURN allwrite.settle_index_triggers(relations);
END $$;
REVOKE ALL ON FUNCTION allwrite.check_index_settings(text, oid[]) FROM PUBLIC;
