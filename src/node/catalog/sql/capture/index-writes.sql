/**
 * A record carries one value of each setting, the one at COMMIT (index-settings.sql). If a table's indexes or partition
 * keys read settings, a trigger therefore observes the values under which each row is written (ADR 50).
 *
 * The transaction keeps their digests in allwrite.index_values. RESET ALL would erase those unnoticed, so the
 * transaction also locks the view below. A rollback to a savepoint undoes both.
 *
 * The trigger's list of settings can have two other names. With allwrite.writer, it observes the current role, as which
 * other nodes then apply the rows. With allwrite.validity, it rejects writes that an invalid index would not check.
 */

CREATE OR REPLACE VIEW allwrite.index_write_marker AS SELECT 1 AS unused;
REVOKE ALL ON allwrite.index_write_marker FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.mark_index_write() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS 'LOCK allwrite.index_write_marker IN ACCESS SHARE MODE';

-- The settings of this node's unfinished builds (features/concurrent-indexes/build-settings.ts).
CREATE TABLE IF NOT EXISTS allwrite.index_build (index oid PRIMARY KEY, settings jsonb NOT NULL);
REVOKE ALL ON allwrite.index_build FROM PUBLIC;

-- Returns the replicated settings that these functions read by name.
CREATE OR REPLACE FUNCTION allwrite.named_settings(functions oid[]) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT DISTINCT n FROM allwrite.reachable_code(functions) c, unnest(c.reads) n
                WHERE n ~ '^(?!allwrite\.)\w+\.' OR n = ANY ('{@replicatedSettings@}'))
$$;

-- Returns the names of the types that a function may convert, and of the built-ins in its stored expressions that are
-- not immutable. callers: the expressions that determine its polymorphic arguments.
CREATE OR REPLACE FUNCTION allwrite.conversion_names(function oid, tree text, callers text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  mutable text := (SELECT string_agg(p.proname || '()', ' ') FROM pg_proc p
                    WHERE p.oid = ANY (ARRAY(SELECT allwrite.tree_functions(tree))) AND p.provolatile <> 'i'
                      AND p.oid <> 'convert_to'::regproc);
  types oid[];
BEGIN
  SELECT p.proargtypes::oid[] || p.prorettype INTO types FROM pg_proc p
   WHERE p.oid = function AND (p.prosqlbody IS NULL OR mutable IS NOT NULL OR tree ~ '\{COERCEVIAIO ');
  IF NOT FOUND THEN RETURN NULL; END IF;
  IF EXISTS (SELECT FROM pg_type t WHERE t.oid = ANY (types) AND t.typtype = 'p') THEN tree := tree || callers; END IF;
  types := allwrite.contained_types(
    types || ARRAY(SELECT m[1]::oid FROM regexp_matches(tree, '(?:var|const|result)type (\d+)', 'g') m));
  RETURN concat_ws(' ', mutable, (SELECT string_agg(t.typname, ' ') FROM pg_type t WHERE t.oid = ANY (types)));
END $$;

-- Returns true if a function's body is one of two common expressions that convert no value under a setting:
-- a timestamp with time zone in a fixed zone, or a hash of text.
CREATE OR REPLACE FUNCTION allwrite.converts_independently(function oid, body text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  defined pg_proc := (SELECT p FROM pg_proc p WHERE p.oid = function);
  argument text := concat_ws('|', '\$\d+', (SELECT string_agg('\m' || n || '\M', '|') FROM unnest(defined.proargnames) n
                                             WHERE n ~ '^\w+$'));
  rest text := regexp_replace(lower(body), '^\s*(select|begin\s+return)\M|;\s*(end\s*;?\s*)?$|\mpg_catalog\.', '', 'g');
BEGIN
  IF body = '' OR defined.pronargdefaults > 0 THEN RETURN false; END IF;
  IF defined.proargtypes::oid[] <@ ARRAY['timestamptz'::regtype::oid] THEN
    rest := regexp_replace(rest, format('(%1$s)\s+at\s+time\s+zone\s+%2$s|\mtimezone\s*\(\s*%2$s\s*,\s*(%1$s)\s*\)'
      '|\mdate_(trunc|part)\s*\(\s*%2$s\s*,|\mextract\s*\(\s*\w+\s+from\M', argument, '''[\w/+-]+'''), '', 'g');
    RETURN rest ~ '^([\s():]|\m(cast|as|date|timestamp|int|integer|bigint)\M)*$' AND rest !~ argument
      AND defined.prorettype = ANY ('{date, timestamp, int2, int4, int8, float8, numeric}'::regtype[]);
  END IF;
  -- Only a cast, an operator or the result could turn these values into text.
  RETURN defined.proargtypes::oid[] <@ '{text, varchar, bytea}'::regtype[]::oid[]
    AND (defined.prorettype = 'bytea'::regtype OR rest ~ '^\s*(encode|md5)\s*\(')
    AND regexp_replace(rest, concat(argument, '|''[\w-]*''|::\s*bytea\M|\m(\w+\.)?(digest|hmac)\s*\(',
      '|\m(sha\d+|md5|convert_to|encode|decode|lower|upper|b?trim)\s*\('), '', 'g') ~ '^[\s(),]*$';
END $$;

-- Returns the built-in settings that these expressions may read without naming them, as a cast reads TimeZone.
CREATE OR REPLACE FUNCTION allwrite.implicit_settings(functions oid[], trees text) RETURNS SETOF text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE code record; source text;
BEGIN
  -- PostgreSQL declares the cast from bytea to text immutable.
  IF trees ~ '\{COERCEVIAIO :arg \{[^{}]*type 17 ' THEN RETURN NEXT 'bytea_output'; END IF;
  FOR code IN SELECT * FROM allwrite.reachable_code(functions) LOOP
    source := CASE WHEN NOT allwrite.converts_independently(code.function, code.body)
      THEN concat_ws(' ', code.body, allwrite.conversion_names(code.function, code.tree, trees)) END;
    RETURN QUERY
      SELECT unnest(s.names) FROM (VALUES
        ('{timezone, datestyle}'::text[], '\m(\w*timestamptz|timetz|tstz\w+|time\s+zone|timezone|to_timestamp)\M'),
        ('{datestyle}', '\m(\w*_date|date|\w*timestamp|(date|ts)(multi)?range)\M'),
        ('{intervalstyle}', '\m(\w*interval|age)\M'),
        ('{bytea_output}', '\m(bytea|decode|convert_to|digest|hmac|sha\d+)\M'),
        ('{lc_numeric, lc_time}', '\mto_(char|number|date|timestamp)\M'),
        ('{default_text_search_config}', '(to_tsvector|to_tsquery|ts_headline)"?\s*\((?!\s*''[\w.]+''\s*(,|::))'),
        ('{search_path}', '\m(current_schemas?|(to_)?reg(class|type|proc|procedure))\M')) s (names, pattern)
       WHERE source ~* s.pattern
      -- If only one schema has the function, another search_path cannot give another result.
      UNION SELECT 'search_path' FROM pg_proc p
       WHERE p.oid >= 16384 AND p.proname = ANY (allwrite.names_in(array_to_string(ARRAY(
               SELECT m[1] FROM regexp_matches(code.body, '(?<![.\w])(\w+|"[^"]+")\s*\(', 'g') m), ' ')))
         AND p.pronamespace::regnamespace::text !~ '^(pg_|allwrite$)'
       GROUP BY p.proname HAVING count(DISTINCT p.pronamespace) > 1
      EXCEPT SELECT unnest(code.fixed);
  END LOOP;
END $$;

-- Returns the expressions of a table's indexes and the partition keys above it, except an index being dropped.
CREATE OR REPLACE FUNCTION allwrite.indexed_trees(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
  SELECT string_agg(e.tree, ' ') FROM (
    SELECT concat(i.indexprs, ' ', i.indpred) FROM pg_index i
     WHERE i.indrelid = relation AND coalesce(i.indexprs, i.indpred) IS NOT NULL
       AND (SELECT c.relname !~ '^allwrite_dropped_' FROM pg_class c WHERE c.oid = i.indexrelid)
    UNION ALL SELECT p.partexprs::text FROM pg_partitioned_table p
     WHERE p.partrelid = ANY (ARRAY(SELECT pg_partition_ancestors(relation)::oid))) e (tree)
$$;

-- Returns whether an expression calls the function with only constant arguments.
CREATE OR REPLACE FUNCTION allwrite.has_constant_call(trees text, function oid) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT replace(trees, '{VAR ', '|') ~ ('funcid ' || function || ' [^|]*[)>] :location')
$$;

-- Returns the custom settings that PostgreSQL may read without a row, when it folds the constant calls of expressions.
-- Any call in an SQL function or an argument's default counts as constant (statement/named-relations.ts).
CREATE OR REPLACE FUNCTION allwrite.folded_settings(trees text) RETURNS text[]
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE names text[];
BEGIN
  SELECT array_agg(DISTINCT n) INTO names FROM pg_proc p, allwrite.reachable_code(ARRAY[p.oid]) c, unnest(c.reads) n
   WHERE p.oid = ANY (ARRAY(SELECT allwrite.tree_functions(trees))) AND n ~ '^(?!allwrite\.)\w+\.'
     AND (allwrite.has_constant_call(trees, p.oid)
          OR c.function <> p.oid
             AND (p.pronargdefaults > 0 OR p.prolang = (SELECT oid FROM pg_language WHERE lanname = 'sql')));
  RETURN names;
END $$;

-- Returns the named and the implicit settings of these expressions, and allwrite.writer if they depend on the role.
CREATE OR REPLACE FUNCTION allwrite.tree_settings(trees text) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE functions oid[] := ARRAY(SELECT f FROM allwrite.tree_functions(trees) f WHERE f >= 16384);
BEGIN
  RETURN ARRAY(SELECT unnest(allwrite.named_settings(functions))
               UNION SELECT allwrite.implicit_settings(functions, trees)
               UNION SELECT 'allwrite.writer' FROM allwrite.reachable_code(functions) c WHERE c.by_role ORDER BY 1);
END $$;

-- Returns the tree_settings() of an index, except search_path, which PostgreSQL fixes during a build.
CREATE OR REPLACE FUNCTION allwrite.entry_settings(index oid) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce((
    SELECT array_remove(allwrite.tree_settings(concat(i.indexprs, ' ', i.indpred)), 'search_path') FROM pg_index i
     WHERE i.indexrelid = index AND coalesce(i.indexprs, i.indpred) IS NOT NULL), '{}')
$$;

-- Returns whether an index may get other entries if it is built in another session or at another time.
CREATE OR REPLACE FUNCTION allwrite.reads_context(index oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN coalesce((
    SELECT allwrite.is_outdated(index) OR allwrite.entry_settings(index) <> '{}' OR EXISTS (
             SELECT FROM allwrite.reachable_code(ARRAY(SELECT allwrite.tree_functions(concat(i.indexprs, ' ',
               i.indpred)))) c
              WHERE c.relations <> '{}' OR c.reads <> '{}')
      FROM pg_index i WHERE i.indexrelid = index AND coalesce(i.indexprs, i.indpred) IS NOT NULL), false);
END $$;

-- Returns whether a plain REINDEX must reach all nodes. Users run it after any change of what an expression depends on,
-- such as a dictionary or an enum's labels.
CREATE OR REPLACE FUNCTION allwrite.reindexes_everywhere(index oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = index
                    AND d.refclassid = ANY ('{pg_proc, pg_operator, pg_ts_config, pg_ts_dict}'::regclass[]))
      OR allwrite.reads_context(index)
$$;

-- Returns the table's indexes for which reads_context() holds.
CREATE OR REPLACE FUNCTION allwrite.context_indexes(relation oid) RETURNS SETOF oid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = relation AND allwrite.reads_context(i.indexrelid)
$$;

-- Returns a unique or exclusion index of the table that lacks rows because its function has failed on
-- this node, or NULL.
CREATE OR REPLACE FUNCTION allwrite.incomplete_constraint(relation oid) RETURNS regclass
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  RETURN (SELECT min(i.indexrelid) FROM pg_index i
           WHERE i.indrelid = relation AND NOT i.indisvalid AND (i.indisunique OR i.indisexclusion)
             AND allwrite.by_functions(i.indexrelid)
             AND (SELECT c.relname !~ '_cc(new|old)\d*$' FROM pg_class c WHERE c.oid = i.indexrelid));
END $$;

-- Returns the tree_settings() of a table's indexed_trees().
CREATE OR REPLACE FUNCTION allwrite.observed_settings(relation oid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE trees text := allwrite.indexed_trees(relation);
BEGIN
  IF trees IS NULL THEN RETURN '{}'; END IF;
  RETURN allwrite.tree_settings(trees)
    || CASE WHEN allwrite.incomplete_constraint(relation) IS NOT NULL THEN '{allwrite.validity}'::text[] END;
END $$;

-- Returns the argument of the table's trigger in the form of pg_trigger.tgargs, or NULL if it needs no trigger.
CREATE OR REPLACE FUNCTION allwrite.index_trigger_argument(relation oid) RETURNS bytea
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT convert_to(nullif(allwrite.observed_settings(relation), '{}')::text, getdatabaseencoding()) || '\x00'::bytea
$$;

-- The same for the triggers on DELETE and TRUNCATE, which index no row.
CREATE OR REPLACE FUNCTION allwrite.folded_trigger_argument(relation oid) RETURNS bytea
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT convert_to(allwrite.folded_settings(allwrite.indexed_trees($1))::text, getdatabaseencoding()) || '\x00'::bytea
$$;

-- Once a session has set a custom setting, it can never be NULL there again. So the applier cannot reproduce NULL.
CREATE OR REPLACE FUNCTION allwrite.require_settings(names text[], relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE missing text := (SELECT min(n) FROM unnest(names) n WHERE current_setting(n, true) IS NULL);
BEGIN
  IF missing IS NULL THEN RETURN; END IF;
  RAISE EXCEPTION 'parameter "%" must be set, because an index or partition key of % may read it', missing, relation
    USING ERRCODE = '0A000', DETAIL = 'Other nodes cannot reproduce an undefined parameter.',
      HINT = 'Set the parameter in the session or with ALTER DATABASE. An empty string is allowed.';
END $$;

-- Rejects extended statistics with folded_settings(), if the running command has created them or changed their code.
CREATE OR REPLACE FUNCTION allwrite.check_statistics_settings() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE statistics text;
BEGIN
  SELECT format('%s.%I', x.stxnamespace::regnamespace, x.stxname) INTO statistics
    FROM pg_statistic_ext x, pg_event_trigger_ddl_commands() d
    LEFT JOIN pg_operator o ON o.tableoid = d.classid AND o.oid = d.objid
   WHERE x.stxexprs IS NOT NULL
     AND CASE WHEN d.objid = x.oid OR coalesce(o.oprcode::oid, d.objid) IN (
                SELECT c.function
                  FROM allwrite.reachable_code(ARRAY(SELECT allwrite.tree_functions(x.stxexprs::text))) c)
              THEN allwrite.folded_settings(x.stxexprs::text) <> '{}' END;
  IF NOT FOUND THEN RETURN; END IF;
  RAISE EXCEPTION 'statistics on a constant call that reads a custom parameter are not supported'
    USING ERRCODE = '0A000', HINT = 'Remove the call from the expression.',
      DETAIL = format('Other nodes would need the parameter to plan any statement on the table of %s.', statistics);
END $$;
REVOKE ALL ON FUNCTION allwrite.check_statistics_settings() FROM PUBLIC;

-- Called on the origin node after DDL, whose replay may fold the expressions of any table that it has locked.
CREATE OR REPLACE FUNCTION allwrite.check_folded_settings(tag text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
  IF tag ~ '^(CREATE|ALTER) (STATISTICS|FUNCTION|ROUTINE|OPERATOR)$' THEN
    PERFORM allwrite.check_statistics_settings();
  END IF;
  IF split_part(tag, ' ', -1) <> ALL ('{INDEX, TABLE, SCHEMA}') THEN RETURN; END IF;
  PERFORM FROM allwrite.index_setting s WHERE current_setting(s.name, true) IS NULL;
  IF NOT FOUND THEN RETURN; END IF;
  PERFORM allwrite.require_settings(allwrite.folded_settings(allwrite.indexed_trees(c.oid)), c.oid) FROM pg_class c
    WHERE c.oid = ANY (ARRAY(SELECT unnest(allwrite.changed_relations()))) AND c.relpersistence <> 't'
      AND (c.relkind = 'p'
           OR EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname = '~allwrite_settings'));
END $$;
REVOKE ALL ON FUNCTION allwrite.check_folded_settings(text) FROM PUBLIC;

-- schemas: the caller's current_schemas(), which a record carries instead of search_path.
CREATE OR REPLACE FUNCTION allwrite.setting_digest(setting text, schemas name[]) RETURNS text
LANGUAGE sql STABLE
RETURN md5(CASE WHEN setting = 'search_path' THEN schemas::text ELSE current_setting(setting, true) END);

-- Raises 0A000 unless other nodes can apply the table's rows as the current role (apply/owners.sql).
CREATE OR REPLACE FUNCTION allwrite.check_writer(relation regclass, earlier_writer text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF earlier_writer <> current_user THEN
    RAISE EXCEPTION 'cannot write as two roles to tables whose index or partition key depends on the role'
      USING ERRCODE = '0A000', DETAIL = 'Other nodes apply all such rows of a transaction as one role.',
        HINT = 'Use one transaction for each role.';
  ELSIF NOT allwrite.may_apply_as(relation, quote_ident(current_user)::regrole) THEN
    RAISE EXCEPTION 'role "%" cannot write to %, because an index or partition key depends on the role', current_user,
      relation
      USING ERRCODE = '0A000', DETAIL = 'Other nodes apply rows only as a role that the table''s owner can become.',
        HINT = (SELECT CASE WHEN c.relowner = 'pg_database_owner'::regrole THEN 'Give the table another owner'
                            ELSE format('Run GRANT %I TO %s', current_user, c.relowner::regrole) END
                       || ', or make the function SECURITY DEFINER.'
                  FROM pg_class c WHERE c.oid = relation);
  END IF;
END $$;

-- Returns the digests of the values under which the transaction has written, by name.
-- Raises 0A000 if one of `names` has changed since. NULL stands for all names.
CREATE OR REPLACE FUNCTION allwrite.check_index_values(names text[], schemas name[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE digests jsonb := nullif(current_setting('allwrite.index_values', true), ''); change text;
BEGIN
  IF digests IS NULL THEN
    SELECT 'run RESET ALL' INTO change FROM pg_lock_status() l
     WHERE l.relation = 'allwrite.index_write_marker'::regclass AND l.pid = allwrite.raw_pg_backend_pid();
  ELSE
    SELECT format('change parameter "%s"', d.key) INTO change FROM jsonb_each_text(digests) d
     WHERE (names IS NULL OR d.key = ANY (names)) AND d.key <> 'allwrite.writer'
       AND d.value IS DISTINCT FROM allwrite.setting_digest(d.key, schemas);
  END IF;
  IF change IS NULL THEN RETURN coalesce(digests, '{}'); END IF;
  RAISE EXCEPTION 'cannot % after a write to a table whose index or partition key reads settings', change
    USING ERRCODE = '0A000', DETAIL = 'Other nodes apply all rows of a transaction with its settings at COMMIT.',
      HINT = 'Use one transaction for each value, and keep the value until COMMIT, for example with SET LOCAL.';
END $$;

-- Checks and remembers the current values of these settings.
CREATE OR REPLACE FUNCTION allwrite.observe_index_values(names text[], relation oid, schemas name[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE setting text; digests jsonb := '{}'; earlier jsonb; incomplete regclass;
BEGIN
  IF session_user = 'allwrite' THEN RETURN; END IF;
  earlier := nullif(current_setting('allwrite.index_values', true), '');
  FOREACH setting IN ARRAY names LOOP
    IF setting = 'allwrite.validity' THEN
      incomplete := allwrite.incomplete_constraint(relation);
    ELSIF setting = 'allwrite.writer' THEN
      PERFORM allwrite.check_writer(relation, earlier ->> setting);
      digests := digests || jsonb_build_object(setting, current_user);
    ELSE
      digests := digests || jsonb_build_object(setting, allwrite.setting_digest(setting, schemas));
    END IF;
  END LOOP;
  IF incomplete IS NOT NULL THEN
    RAISE EXCEPTION 'cannot write to %, because index % is invalid on this node', relation::regclass, incomplete
      USING ERRCODE = '55000', DETAIL = 'The index lacks rows, so it would accept their duplicates.',
        HINT = format('Run REINDEX INDEX %s in a session with the settings of the application.', incomplete);
  END IF;
  IF digests = '{}' OR earlier @> digests THEN RETURN; END IF;
  PERFORM allwrite.require_settings(ARRAY(SELECT n FROM unnest(names) n WHERE n !~ '^allwrite\.'), relation);
  PERFORM set_config('allwrite.index_values', (allwrite.check_index_values(names, schemas) || digests)::text, true);
  PERFORM allwrite.mark_index_write();
END $$;

-- DDL that indexes rows fires no trigger, but counts as a write. PostgreSQL fixes its search_path and its role.
CREATE OR REPLACE FUNCTION allwrite.observe_index_build(relation oid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.observe_index_values(names, relation, NULL)
    FROM (SELECT ARRAY(SELECT n FROM unnest(allwrite.observed_settings(relation)) n
                        WHERE n !~ '^(search_path$|allwrite\.)')
           WHERE pg_relation_size(relation) > 0 OFFSET 0) s (names)
   WHERE names <> '{}'
$$;

-- Before a rewrite, other nodes empty the table, which folds its indexes as TRUNCATE does. The command may have dropped
-- one of them already, but the trigger still names its settings.
CREATE OR REPLACE FUNCTION allwrite.observe_emptying(relation oid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.observe_index_values(
           convert_from(rtrim(g.tgargs, '\x00'), getdatabaseencoding())::text[], relation, NULL)
    FROM pg_trigger g WHERE g.tgrelid = relation AND g.tgname = '~allwrite_settings_truncate'
$$;
REVOKE ALL ON FUNCTION allwrite.observe_emptying(oid) FROM PUBLIC;

-- Called after a REINDEX. If a client's own command is read-only, the agent has had the indexes rebuilt on all nodes in
-- advance (features/concurrent-indexes/rebuild.ts).
CREATE OR REPLACE FUNCTION allwrite.after_reindex(indexes oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE context text;
BEGIN
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF current_setting('transaction_read_only')::boolean AND split_part(context, E'\n', -1) ~ 'at_ddl_end' THEN
    RETURN;
  END IF;
  PERFORM allwrite.journal_rebuilds(indexes);
END $$;
REVOKE ALL ON FUNCTION allwrite.after_reindex(oid[]) FROM PUBLIC;

-- Makes the other nodes rebuild those of these indexes whose entries may have changed when this
-- transaction rebuilt them.
CREATE OR REPLACE FUNCTION allwrite.journal_rebuilds(indexes oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE rebuilt record;
BEGIN
  FOR rebuilt IN
    SELECT i.indexrelid::regclass::text AS name, i.indrelid FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
     WHERE i.indexrelid = ANY (indexes) AND c.relkind = 'i' AND c.relpersistence = 'p'
       AND c.relname !~ '^allwrite_dropped_|_cc(new|old)\d*$' AND allwrite.reindexes_everywhere(i.indexrelid)
  LOOP
    PERFORM allwrite.observe_index_build(rebuilt.indrelid);
    PERFORM allwrite.journal('REINDEX INDEX ' || rebuilt.name, 'allwrite',
      allwrite.session_settings() || coalesce(allwrite.index_settings(), '{}'),
      allwrite.locked_tables(), 'value', ARRAY[rebuilt.name]);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_rebuilds(oid[]) FROM PUBLIC;

-- Rejects a CLUSTER that has rebuilt such an index inside a function. Neither the agent nor an event trigger sees it.
-- closed: the relations that the transaction has locked exclusively. They include the transient heap, which is gone.
CREATE OR REPLACE FUNCTION allwrite.reject_local_cluster(closed oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE target regclass;
BEGIN
  SELECT c.oid INTO target
    FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE i.indexrelid = ANY (closed) AND i.indisclustered AND c.relkind = 'r' AND c.relpersistence = 'p'
     AND EXISTS (SELECT FROM unnest(closed) r WHERE NOT EXISTS (SELECT FROM pg_class k WHERE k.oid = r))
     AND NOT EXISTS (SELECT FROM allwrite.ddl d WHERE d.xid = allwrite.raw_pg_current_xact_id_if_assigned()
                        AND n.nspname || '.' || c.relname = ANY (d.tables))
     AND EXISTS (SELECT FROM allwrite.context_indexes(c.oid));
  IF NOT FOUND THEN RETURN; END IF;
  RAISE EXCEPTION 'CLUSTER of % is supported at top level only in a cluster', target USING ERRCODE = '0A000',
    DETAIL = 'An index may depend on settings, the role or a table, so all nodes must rebuild it.',
    HINT = 'Run the command as a separate statement, outside any function.';
END $$;
REVOKE ALL ON FUNCTION allwrite.reject_local_cluster(oid[]) FROM PUBLIC;

-- Rejects a transaction in which an index function may have read a temporary table instead of the permanent one that
-- other nodes would read.
CREATE OR REPLACE FUNCTION allwrite.reject_shadowed_reads() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE shadowed oid[]; hit record;
BEGIN
  SELECT array_agg(c.oid) INTO shadowed
    FROM pg_depend d, LATERAL (SELECT relname FROM pg_class WHERE oid = d.objid OFFSET 0) t,
         LATERAL (SELECT oid FROM pg_class WHERE relname = t.relname AND relpersistence <> 't' OFFSET 0) c
   WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = pg_my_temp_schema() AND d.classid = 'pg_class'::regclass;
  IF shadowed IS NULL THEN RETURN; END IF;
  WITH w AS MATERIALIZED (
    SELECT DISTINCT c.oid FROM pg_lock_status() l JOIN pg_class c ON c.oid = l.relation
     WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.mode NOT IN ('AccessShareLock', 'RowShareLock', 'SIReadLock')
       AND c.oid >= 16384 AND c.relpersistence = 'p' AND c.relkind IN ('r', 'p', 'm'))
  SELECT w.oid::regclass AS target, r.relname INTO hit
    FROM w, allwrite.reachable_code(ARRAY(SELECT allwrite.tree_functions(allwrite.indexed_trees(w.oid)))) code,
         pg_class r, pg_proc p
   WHERE r.oid = ANY (shadowed) AND r.oid = ANY (code.relations) AND p.oid = code.function
     AND r.relname = ANY (allwrite.names_in(regexp_replace(code.body, '\.\s*(\w+|"[^"]*")', '', 'g')))
     -- The temporary schema comes first unless the path names it.
     AND concat(p.proconfig) !~ 'search_path=[^=]*,\s*pg_temp';
  IF NOT FOUND THEN RETURN; END IF;
  RAISE EXCEPTION 'cannot write to %, because a temporary table hides table "%" from a function of its index', hit.target,
    hit.relname USING ERRCODE = '0A000', DETAIL = 'Other nodes would compute other index entries.',
      HINT = 'Qualify the name in the function, or rename the temporary table.';
END $$;
REVOKE ALL ON FUNCTION allwrite.reject_shadowed_reads() FROM PUBLIC;

-- A row trigger, because a statement or a user's trigger can change a setting between rows.
CREATE OR REPLACE FUNCTION allwrite.before_indexed_row() RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM allwrite.observe_index_values(tg_argv[0]::pg_catalog.text[], tg_relid, pg_catalog.current_schemas(false));
  IF tg_op OPERATOR(pg_catalog.=) 'DELETE' THEN RETURN OLD; END IF;
  RETURN NEW;
END $$;
REVOKE ALL ON FUNCTION allwrite.before_indexed_row() FROM PUBLIC;

-- Updates the triggers after DDL. A command on a function locks no table, so this function does. The lock orders the
-- command with the table's writers, and makes the agent reload the table's definition.
-- relations: NULL stands for all. Returns whether a trigger has changed.
CREATE OR REPLACE FUNCTION allwrite.settle_index_triggers(relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass;
BEGIN
  FOR target IN
    SELECT c.oid FROM pg_class c LEFT JOIN pg_trigger g ON g.tgrelid = c.oid AND g.tgname = '~allwrite_settings'
      LEFT JOIN pg_trigger d ON d.tgrelid = c.oid AND d.tgname = '~allwrite_settings_delete'
     WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND c.oid >= 16384
       AND (relations IS NULL OR c.oid = ANY (relations))
       AND (g.tgargs IS DISTINCT FROM allwrite.index_trigger_argument(c.oid)
            OR g.oid IS NOT NULL AND d.tgargs IS DISTINCT FROM allwrite.folded_trigger_argument(c.oid))
     ORDER BY c.oid
  LOOP
    EXECUTE format('LOCK ONLY %s IN SHARE MODE', target);
    PERFORM allwrite.settle_triggers(target);
  END LOOP;
  RETURN FOUND;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_index_triggers(oid[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.has_changed_indexed_code() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN allwrite.changed_indexed_code() <> '{}';
END $$;
