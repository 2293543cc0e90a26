/**
 * Finds the settings, tables and role that the functions of indexes and partition keys read (ADR 50). Every node
 * evaluates those functions, so a record carries its session's values, and DDL that needs anything else is rejected.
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

-- Returns the queries that a read of this relation runs: those of a view, and the conditions of row security.
CREATE OR REPLACE FUNCTION allwrite.relation_tree(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT concat((SELECT string_agg(r.ev_action::text, ' ') FROM pg_rewrite r
                  WHERE r.ev_class = c.oid AND r.ev_type = '1' AND c.relkind = 'v'),
                (SELECT string_agg(p.polqual::text, ' ') FROM pg_policy p
                  WHERE p.polrelid = c.oid AND p.polcmd IN ('r', '*') AND c.relrowsecurity))
    FROM pg_class c WHERE c.oid = relation AND c.oid >= 16384
$$;

-- Returns the relations that a function's body and stored expressions may read, also through views and policies.
CREATE OR REPLACE FUNCTION allwrite.relations_read(body text, tree text) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
  RETURN ARRAY(WITH RECURSIVE found (oid) AS (
    (SELECT c.oid FROM pg_class c
      WHERE c.relname = ANY (allwrite.names_in(substring(body FROM '(?i)\m(?:from|table)\M.*')))
        AND c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't'
        AND c.relnamespace <> 'allwrite'::regnamespace
     UNION SELECT m[1]::oid FROM regexp_matches(tree, ':relid ([1-9]\d*)', 'g') m)
    UNION SELECT m[1]::oid FROM found f, regexp_matches(allwrite.relation_tree(f.oid), ':relid ([1-9]\d*)', 'g') m)
    TABLE found);
END $$;

-- Returns the keywords and calls of a function as SQL text. Strings count only if the body may run them.
-- The numbers are those of SQLValueFunctionOp (src/include/nodes/primnodes.h).
CREATE OR REPLACE FUNCTION allwrite.code_words(body text, tree text, relations oid[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE code text := regexp_replace(body, '(?:''[^'']*'')+', '''''', 'g');
BEGIN
  RETURN concat_ws(' ', CASE WHEN code ~* '\mexecute\M' OR body ~ '\$\w*\$|\\''' THEN body ELSE code END,
    CASE WHEN code ~* '\mexecute\s+(?!\s|''''\s*(;|into\M|using\M|loop\M))' THEN '<dynamic SQL>' END,
    (SELECT string_agg(CASE WHEN op = 0 THEN 'current_date' WHEN op <= 8 THEN 'current_timestamp'
                            WHEN op <= 11 THEN 'current_user' WHEN op = 12 THEN 'session_user' END, ' ')
       FROM regexp_matches(tree, '\{SQLVALUEFUNCTION :op (\d+)', 'g') m, CAST(m[1] AS integer) op),
    (SELECT string_agg(format('%s(%s)', p.proname, repeat(',', p.pronargs - 1)), ' ') FROM pg_proc p
      WHERE p.oid = ANY (ARRAY(SELECT allwrite.tree_functions(tree)))),
    (SELECT string_agg(CASE WHEN c.relkind = 'f' THEN '<a foreign table>' WHEN c.relkind = 'S' THEN '<a sequence>'
                            WHEN c.relrowsecurity THEN 'current_user' WHEN c.oid < 16384 THEN c.relname::text END, ' ')
       FROM pg_class c WHERE c.oid = ANY (relations)));
END $$;

-- Returns the first of these code_words() whose value no record can carry, or NULL.
CREATE OR REPLACE FUNCTION allwrite.local_input(words text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(m[1], lower(m[2]), lower(coalesce(m[3], m[4])) || '()') FROM regexp_match(words,
    '<(dynamic SQL|a foreign table|a sequence)>'
    '|(?<![\w"])((?:session|system)_user|current_(?:date|time|timestamp)|localtime(?:stamp)?'
    '|pg_temp|pg_stat_\w+|pg_locks)\M'
    '|\m(now|(?:transaction|statement|clock)_timestamp|timeofday|random(?:_normal)?|gen_random_(?:uuid|bytes)|uuidv[47]'
    '|uuid_generate_v[14]\w*|(?:next|curr|last)val|pg_backend_pid|inet_(?:client|server)_(?:addr|port)'
    '|pg_postmaster_start_time|pg_read_\w*file|dblink\w*)"?\s*\(|\m(age)\s*\([^(),]*\)', 'i') m
$$;

-- Returns a literal such as 'today' in the body of a function that may convert it to a date or time, or NULL.
CREATE OR REPLACE FUNCTION allwrite.relative_date(function oid, body text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT lower(m[1]) FROM regexp_match(body, '(''\s*(?:now|today|tomorrow|yesterday)(?:\(\))?[\d:.\s]*'')', 'i') m
   WHERE m IS NOT NULL AND concat_ws(' ', body, pg_get_function_identity_arguments(function),
     pg_get_function_result(function)) ~* '\m(date|time(stamp)?(tz)?)\M'
$$;

-- Returns the code that these functions may run.
-- In a body that is a string, a name stands for all functions, operators,
-- casts and relations that have it. Of a function in C, only the types are known, and those of extensions are trusted.
-- tree: includes the queries of the views and policies among `relations`, and the types of the columns that it names.
-- fixed: the settings of the function's SET clauses. reads: the others among its setting_reads().
-- by_role: the result may depend on the caller's role. local: its local_input().
DROP FUNCTION IF EXISTS allwrite.reachable_code(oid[]);
CREATE FUNCTION allwrite.reachable_code(functions oid[])
RETURNS TABLE (function oid, body text, tree text, fixed text[], reads text[], relations oid[], by_role boolean,
  local text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE seen oid[] := '{}'; called oid[]; names name[]; is_definer boolean; words text;
BEGIN
  WHILE functions <> '{}' LOOP
    seen := seen || functions;
    called := '{}';
    FOR function, body, tree, fixed, is_definer IN
      SELECT p.oid, CASE WHEN l.lanname IN ('c', 'internal') THEN '' ELSE p.prosrc END,
             concat(p.prosqlbody, p.proargdefaults,
                    (SELECT format(' :funcid %s :funcid %s', a.aggtransfn::oid, a.aggfinalfn::oid)
                       FROM pg_aggregate a WHERE a.aggfnoid = p.oid),
                    -- An alias of a built-in counts as a call of it.
                    (SELECT format(' :funcid %s ', min(b.oid)) FROM pg_proc b
                      WHERE l.lanname = 'internal' AND p.provolatile = 'i' AND b.oid < 10000 AND b.prosrc = p.prosrc)),
             ARRAY(SELECT lower(split_part(clause, '=', 1)) FROM unnest(p.proconfig) clause), p.prosecdef
        FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
       WHERE p.oid = ANY (functions) AND p.oid >= 16384
         AND p.pronamespace <> ALL ('{allwrite, pg_catalog}'::regnamespace[])
         AND (l.lanname NOT IN ('c', 'internal')
              OR NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = p.tableoid AND e.objid = p.oid
                AND e.deptype = 'e'))
    LOOP
      names := allwrite.names_in(body);
      -- Removes the comments, unless other kinds of quotes make them ambiguous. Strings may be dynamic SQL.
      IF body !~ '\$\w*\$|\\''' THEN
        body := regexp_replace(body, '(''[^'']*''|"[^"]*")|--[^\n]*|/\*(?:[^*]|\*(?!/))*\*/', '\1 ', 'g');
      END IF;
      relations := allwrite.relations_read(body, tree);
      IF relations <> '{}' THEN
        tree := concat_ws(' ', tree, (SELECT string_agg(allwrite.relation_tree(r), ' ') FROM unnest(relations) r),
          (SELECT string_agg(':vartype ' || a.atttypid, ' ') FROM pg_attribute a
            WHERE a.attrelid = ANY (relations) AND a.attname = ANY (names)));
      END IF;
      reads := ARRAY(SELECT allwrite.setting_reads(body, tree) EXCEPT SELECT unnest(fixed));
      words := allwrite.code_words(body, tree, relations);
      by_role := NOT is_definer AND words ~* ('(?<![\w."])(current_user|current_role|user)\M'
        '|\m(getpgusername|pg_has_role|has_\w+_privilege|row_security_active)"?\s*\(');
      local := coalesce(allwrite.local_input(words), allwrite.relative_date(function, body));
      RETURN NEXT;
      called := called || ARRAY(
        SELECT allwrite.tree_functions(tree)
        UNION SELECT m[1]::oid FROM regexp_matches(tree, ':(?:agg|win)fnoid (\d+)', 'g') m
        UNION SELECT p.oid FROM pg_proc p WHERE p.proname = ANY (names)
        UNION SELECT o.oprcode FROM pg_operator o WHERE o.oid >= 16384 AND strpos(body, o.oprname) > 0
        UNION SELECT c.castfunc FROM pg_cast c JOIN pg_type t ON t.oid = c.casttarget
               WHERE c.oid >= 16384 AND t.typname = ANY (names));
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
  PERFORM allwrite.record_indexed_code(false);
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
-- allwrite.writer: the role that has written rows whose indexes depend on it (index-writes.sql).
CREATE OR REPLACE FUNCTION allwrite.index_settings() RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER AS $$
DECLARE
  names pg_catalog.text[] := (SELECT pg_catalog.array_agg(s.name) FROM allwrite.index_setting s);
  observed pg_catalog.jsonb;
  writer pg_catalog.text;
BEGIN
  -- The transaction's snapshot may be older than the index (index-writes.sql). Any role can change this setting.
  IF pg_catalog.current_setting('allwrite.index_values', true) OPERATOR(pg_catalog.<>) '' THEN
    observed := pg_catalog.current_setting('allwrite.index_values');
    writer := observed OPERATOR(pg_catalog.->>) 'allwrite.writer';
    names := pg_catalog.array_cat(names, ARRAY(
      SELECT n FROM pg_catalog.jsonb_object_keys(observed) n WHERE n OPERATOR(pg_catalog.~*) '^(?!allwrite\.)\w+\.'));
  END IF;
  IF names IS NULL THEN RETURN NULL; END IF;
  IF writer IS NULL THEN RETURN allwrite.user_setting_values(names); END IF;
  RETURN coalesce(allwrite.user_setting_values(names), '{}')
    OPERATOR(pg_catalog.||) pg_catalog.jsonb_build_object('allwrite.writer', writer);
END $$;

-- Raises 0A000 if these functions read a built-in setting that a session can change and that records do not carry.
-- The same applies if a name is not a literal, or if they have a local_input(). A SET clause gives the setting the
-- same value on all nodes.
CREATE OR REPLACE FUNCTION allwrite.reject_unreplicated_settings(functions oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE call record;
BEGIN
  SELECT c.function, c.local INTO call FROM allwrite.reachable_code(functions) c WHERE c.local IS NOT NULL;
  IF FOUND THEN
    RAISE EXCEPTION 'an index or partition key that depends on % is not supported', call.local
      USING ERRCODE = '0A000',
        DETAIL = format('Other nodes could get another result from function %s.', call.function::regprocedure),
        HINT = 'Store the value in a column, and index the column.';
  END IF;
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

-- Returns the functions that an index or partition key may call, and whose definition or relations the
-- transaction has changed.
CREATE OR REPLACE FUNCTION allwrite.changed_indexed_code() RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE functions oid[] := ARRAY(SELECT DISTINCT f.function FROM allwrite.indexed_functions() f);
BEGIN
  IF functions = '{}' THEN RETURN '{}'; END IF;
  RETURN ARRAY(
    SELECT c.function FROM allwrite.reachable_code(functions) c WHERE EXISTS (
      SELECT FROM (SELECT xmin FROM pg_proc WHERE oid = c.function
                   UNION ALL SELECT xmin FROM pg_operator WHERE oid >= 16384 AND oprcode::oid = c.function
                   UNION ALL SELECT xmin FROM pg_cast WHERE oid >= 16384 AND castfunc = c.function
                   UNION ALL SELECT xmin FROM pg_class WHERE oid = ANY (c.relations)
                   UNION ALL SELECT xmin FROM pg_rewrite WHERE ev_class = ANY (c.relations)
                   UNION ALL SELECT xmin FROM pg_policy WHERE polrelid = ANY (c.relations)) part (made_by)
       WHERE CASE WHEN age(part.made_by) <= 0 THEN allwrite.own_write(part.made_by) END));
END $$;

-- Called on the origin node after a command. It checks only what the transaction has changed, so that an existing index that
-- breaks the rules does not block other DDL. Returns whether it may have locked more tables.
CREATE OR REPLACE FUNCTION allwrite.check_index_settings(tag text, relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  functions oid[] := '{}'; object text := split_part(tag, ' ', -1);
  changes_code boolean := object = ANY ('{FUNCTION, ROUTINE, AGGREGATE, OPERATOR, CAST, VIEW, RULE, POLICY}');
  has_expressions boolean;
BEGIN
  IF object NOT IN ('INDEX', 'TABLE') THEN PERFORM allwrite.mark_outdated_indexes(); END IF;
  IF object IN ('INDEX', 'TABLE', 'SCHEMA') THEN
    -- The searches take time for each table of the database, so skip them if these relations cannot matter.
    SELECT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = ANY (relations)
      AND coalesce(i.indexprs, i.indpred) IS NOT NULL
                   UNION ALL SELECT FROM pg_partitioned_table p WHERE p.partrelid = ANY (relations)
                     AND p.partexprs IS NOT NULL),
           EXISTS (SELECT FROM pg_class c WHERE c.oid = ANY (relations)
                      AND (c.relrowsecurity OR c.relkind IN ('v', 'f')))
      INTO has_expressions, changes_code;
  END IF;
  IF changes_code THEN functions := allwrite.changed_indexed_code(); END IF;
  changes_code := functions <> '{}';
  IF changes_code THEN PERFORM allwrite.record_indexed_code(true); END IF;
  IF has_expressions THEN
    PERFORM allwrite.observe_index_build(i.indrelid)
       FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
      WHERE i.indrelid = ANY (relations) AND coalesce(i.indexprs, i.indpred) IS NOT NULL AND c.relpersistence <> 't'
        AND CASE WHEN age(c.xmin) <= 0 THEN allwrite.own_write(c.xmin) END;
    functions := functions || ARRAY(SELECT f.function FROM allwrite.indexed_functions() f
                                     WHERE CASE WHEN age(f.made_by) <= 0 THEN allwrite.own_write(f.made_by) END);
  ELSIF NOT changes_code THEN
    RETURN false;
  END IF;
  PERFORM allwrite.reject_unreplicated_settings(functions);
  IF functions <> '{}' THEN PERFORM allwrite.settle_index_settings();
  ELSE PERFORM allwrite.record_indexed_code(false); END IF;
  RETURN allwrite.settle_index_triggers(CASE WHEN NOT changes_code THEN relations END);
END $$;
REVOKE ALL ON FUNCTION allwrite.check_index_settings(text, oid[]) FROM PUBLIC;
