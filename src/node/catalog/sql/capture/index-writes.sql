/**
 * A record carries one value of each setting, the one at COMMIT (index-settings.sql). If a table's indexes or partition
 * keys read settings, a trigger therefore observes the values under which each row is written (ADR 50).
 *
 * The transaction keeps their digests in allwrite.index_values. RESET ALL would erase those unnoticed, so the
 * transaction also locks the view below. A rollback to a savepoint undoes both.
 */

CREATE OR REPLACE VIEW allwrite.index_write_marker AS SELECT 1 AS unused;
REVOKE ALL ON allwrite.index_write_marker FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.mark_index_write() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS 'LOCK allwrite.index_write_marker IN ACCESS SHARE MODE';

-- Returns the replicated settings that these functions take from the session. Unlike settings_read_by(), it counts
-- other literals than the arguments of current_setting() only if some read has no literal name.
CREATE OR REPLACE FUNCTION allwrite.observed_settings(functions oid[], callers text) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  literal_call CONSTANT text := '\mcurrent_setting"?\s*\(\s*''([\w.]+)''\s*(?:::\s*text\s*)?[,)]';
  code record; names text[] := '{}'; indirect boolean := false;
BEGIN
  FOR code IN
    SELECT c.source, p.proconfig, concat(p.prosrc, p.prosqlbody, p.proargdefaults) AS stored
      FROM allwrite.reachable_code(functions) c JOIN pg_proc p ON p.oid = c.function WHERE c.reads_settings
  LOOP
    names := names || ARRAY(SELECT lower(m[1]) FROM regexp_matches(code.source, literal_call, 'gi') m
                            EXCEPT SELECT lower(split_part(clause, '=', 1)) FROM unnest(code.proconfig) clause);
    indirect := indirect OR regexp_count(code.source, literal_call, 1, 'i')
                          < regexp_count(code.stored, 'current_setting|pg_settings|:funcid (2077|3294) ', 1, 'i');
  END LOOP;
  IF indirect THEN names := names || allwrite.settings_read_by(functions, callers); END IF;
  RETURN ARRAY(SELECT DISTINCT n FROM unnest(names) n
                WHERE n ~ '^(?!allwrite\.)\w+\.' OR n = ANY ('{@replicatedSettings@}') ORDER BY n);
END $$;

-- The same for a table's indexes and for the partition keys above it. It omits an index that is being dropped.
CREATE OR REPLACE FUNCTION allwrite.observed_settings(relation oid) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE trees text;
BEGIN
  SELECT string_agg(e.tree, ' ') INTO trees FROM (
    SELECT concat(i.indexprs, i.indpred) FROM pg_index i
     WHERE i.indrelid = relation AND coalesce(i.indexprs, i.indpred) IS NOT NULL
       AND (SELECT c.relname !~ '^allwrite_dropped_' FROM pg_class c WHERE c.oid = i.indexrelid)
    UNION ALL SELECT p.partexprs::text FROM pg_partitioned_table p
     WHERE p.partrelid = ANY (ARRAY(SELECT pg_partition_ancestors(relation)::oid))) e (tree);
  IF trees IS NULL THEN RETURN '{}'; END IF;
  RETURN allwrite.observed_settings(ARRAY(SELECT allwrite.tree_functions(trees)), allwrite.tree_strings(trees));
END $$;

-- Returns the argument of the table's trigger in the form of pg_trigger.tgargs, or NULL if it needs no trigger.
CREATE OR REPLACE FUNCTION allwrite.index_trigger_argument(relation oid) RETURNS bytea
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT convert_to(nullif(allwrite.observed_settings(relation), '{}')::text, getdatabaseencoding()) || '\x00'::bytea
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

-- Returns the digests of the values under which the transaction has written, by name.
-- Raises 0A000 if one of `names` has changed since. NULL stands for all names.
CREATE OR REPLACE FUNCTION allwrite.check_index_values(names text[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE digests jsonb := nullif(current_setting('allwrite.index_values', true), ''); change text;
BEGIN
  IF digests IS NULL THEN
    SELECT 'run RESET ALL' INTO change FROM pg_lock_status() l
     WHERE l.relation = 'allwrite.index_write_marker'::regclass AND l.pid = allwrite.raw_pg_backend_pid();
  ELSE
    SELECT format('change parameter "%s"', d.key) INTO change FROM jsonb_each_text(digests) d
     WHERE (names IS NULL OR d.key = ANY (names)) AND d.value IS DISTINCT FROM md5(current_setting(d.key, true));
  END IF;
  IF change IS NULL THEN RETURN coalesce(digests, '{}'); END IF;
  RAISE EXCEPTION 'cannot % after a write to a table whose index or partition key reads settings', change
    USING ERRCODE = '0A000', DETAIL = 'Other nodes apply all rows of a transaction with its settings at COMMIT.',
      HINT = 'Use one transaction for each value, and keep the value until COMMIT, for example with SET LOCAL.';
END $$;

-- Checks and remembers the current values of these settings.
CREATE OR REPLACE FUNCTION allwrite.observe_index_values(names text[], relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE setting text; digests jsonb := '{}';
BEGIN
  IF session_user = 'allwrite' THEN RETURN; END IF;
  FOREACH setting IN ARRAY names LOOP
    digests := digests || jsonb_build_object(setting, md5(current_setting(setting, true)));
  END LOOP;
  IF nullif(current_setting('allwrite.index_values', true), '')::jsonb @> digests THEN RETURN; END IF;
  PERFORM allwrite.require_settings(names, relation);
  PERFORM set_config('allwrite.index_values', (allwrite.check_index_values(names) || digests)::text, true);
  PERFORM allwrite.mark_index_write();
END $$;

-- DDL that indexes rows fires no trigger, but counts as a write.
CREATE OR REPLACE FUNCTION allwrite.observe_index_build(relation oid) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.observe_index_values(names, relation) FROM allwrite.observed_settings(relation) names
   WHERE names <> '{}' AND pg_relation_size(relation) > 0
$$;

-- A row trigger, because a statement or a user's trigger can change a setting between rows.
CREATE OR REPLACE FUNCTION allwrite.before_indexed_row() RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM allwrite.observe_index_values(tg_argv[0]::pg_catalog.text[], tg_relid);
  RETURN NEW;
END $$;
REVOKE ALL ON FUNCTION allwrite.before_indexed_row() FROM PUBLIC;

-- Updates the triggers after DDL. A command on a function locks no table, so this function does. The lock orders the
-- command with the table's writers, and makes the agent reload the table's definition.
CREATE OR REPLACE FUNCTION allwrite.settle_index_triggers() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass;
BEGIN
  PERFORM FROM allwrite.reachable_code(ARRAY(SELECT f.function FROM allwrite.indexed_functions() f)) c
    WHERE c.reads_settings
    UNION ALL SELECT FROM pg_depend d
    WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = 'allwrite.before_indexed_row()'::regprocedure;
  IF NOT FOUND THEN RETURN; END IF;
  FOR target IN
    SELECT c.oid FROM pg_class c LEFT JOIN pg_trigger g ON g.tgrelid = c.oid AND g.tgname = '~allwrite_settings'
     WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND c.oid >= 16384
       AND g.tgargs IS DISTINCT FROM allwrite.index_trigger_argument(c.oid) ORDER BY c.oid
  LOOP
    EXECUTE format('LOCK ONLY %s IN SHARE MODE', target);
    PERFORM allwrite.settle_triggers(target);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.settle_index_triggers() FROM PUBLIC;

-- A concurrent build is not ordered with the table's writers, so the trigger must already observe its settings.
CREATE OR REPLACE FUNCTION allwrite.check_concurrent_settings(names text[], relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF names = '{}' THEN RETURN; END IF;
  IF NOT names <@ allwrite.observed_settings(relation) THEN
    RAISE EXCEPTION 'the first index of a table that reads a parameter cannot be built concurrently'
      USING ERRCODE = '0A000', DETAIL = format('The index may read %s.', array_to_string(names, ', ')),
        HINT = 'Create the index without CONCURRENTLY.';
  END IF;
  PERFORM allwrite.require_settings(names, relation);
END $$;
