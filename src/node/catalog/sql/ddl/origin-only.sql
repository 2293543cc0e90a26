/**
 * DDL that evaluates nondeterministic expressions: only the origin node evaluates them, and the other nodes copy the outcome (ADR 62).
 *
 * The other nodes replay such a command on tables that appear empty, so it has no row to evaluate anything on:
 *
 * - A table that the command rewrote is emptied first, and receives the origin's rows afterwards (rewrites.sql).
 * - A table that the command only scanned, to validate a constraint or a partition bound, has its rows hidden during the command.
 * - USING and the DEFAULT of a new column are replaced by NULL in the text (catalog/resolve.ts). The origin's default and value follow the command.
 * - A new column may take its default from its domain, so that domain has no default during the command.
 * - The planner inlines and folds functions even for an empty table, so the user's functions return NULL during the command.
 *
 * The rows are also hidden from a command that has validated a CHECK or a foreign key in any other way. Its scan could only repeat the origin's result,
 * or fail because of something that the origin's session did not have, such as a row security policy.
 *
 * All of this is undone within the replay's transaction, so no other session sees it.
 */

-- ### On the origin

-- Called before ALTER TABLE, while the columns have their old types. Records whether a USING clause may read a string column.
CREATE OR REPLACE FUNCTION allwrite.note_string_source(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE using_text text := allwrite.using_text(statement); tables name[]; columns name[];
BEGIN
  IF using_text IS NULL THEN RETURN; END IF;
  tables := allwrite.names_in(statement);
  columns := allwrite.names_in(using_text);
  PERFORM set_config('allwrite.string_source', EXISTS (
    SELECT FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid, LATERAL unnest(allwrite.contained_types(ARRAY[a.atttypid])) part JOIN pg_type t ON t.oid = part
     WHERE c.relname = ANY (tables) AND a.attname = ANY (columns) AND (t.typcategory IN ('S', 'E') OR t.typname ~ '^(jsonb?|hstore|xml)$'))::text, true);
END $$;
REVOKE ALL ON FUNCTION allwrite.note_string_source(text) FROM PUBLIC;

-- The text from the first USING of a type change on, or NULL.
CREATE OR REPLACE FUNCTION allwrite.using_text(statement text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN allwrite.has_word(statement, 'type')
              THEN substr(statement, nullif(regexp_instr(statement, '\musing\M', 1, 1, 0, 'i'), 0)) END
$$;

-- The columns that the running command has added or changed, with their default or generation expression.
CREATE OR REPLACE FUNCTION allwrite.changed_columns(relations oid[])
RETURNS TABLE (relation oid, name name, type oid, identity boolean, generated boolean, expression text, new_expression boolean)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  SELECT a.attrelid, a.attname, a.atttypid, a.attidentity <> '', a.attgenerated <> '', coalesce(d.adbin, t.typdefaultbin)::text,
         coalesce(allwrite.written_after(d.xmin, d.cmin, s.since), false)
    FROM (SELECT allwrite.last_checkpoint() AS since OFFSET 0) s, pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
   WHERE a.attrelid = ANY (relations) AND a.attnum > 0 AND NOT a.attisdropped
     AND (allwrite.written_after(a.xmin, a.cmin, s.since) OR allwrite.written_after(d.xmin, d.cmin, s.since))
$$;
REVOKE ALL ON FUNCTION allwrite.changed_columns(oid[]) FROM PUBLIC;

-- The CHECK expressions that the running command has validated, on these tables or (relation 0) on a domain.
CREATE OR REPLACE FUNCTION allwrite.validated_checks(relations oid[]) RETURNS SETOF text
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  SELECT k.conbin::text FROM (SELECT allwrite.last_checkpoint() AS since OFFSET 0) s, pg_constraint k
   WHERE k.conrelid = ANY (relations) AND k.contype = 'c' AND k.convalidated AND allwrite.written_after(k.xmin, k.cmin, s.since)
$$;
REVOKE ALL ON FUNCTION allwrite.validated_checks(oid[]) FROM PUBLIC;

-- All CHECK expressions of these tables.
CREATE OR REPLACE FUNCTION allwrite.existing_checks(relations oid[]) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  SELECT k.conbin::text FROM pg_constraint k WHERE k.conrelid = ANY (relations) AND k.conrelid <> 0 AND k.contype = 'c'
$$;

-- Returns whether the command changes a column's type by a conversion that is not deterministic.
CREATE OR REPLACE FUNCTION allwrite.converts_on_origin(statement text, relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE using_text text := allwrite.using_text(statement); types oid[];
BEGIN
  IF NOT allwrite.mentions(statement, 'type') OR statement !~* '\malter\M.*\malter\M.*\mtype\M' THEN
    RETURN false;
  END IF;
  types := ARRAY(SELECT c.type FROM allwrite.changed_columns(relations) c);
  IF allwrite.may_call_user_cast(types, using_text) THEN RETURN true; END IF;
  IF using_text IS NULL THEN RETURN false; END IF;
  -- A string that becomes a date may say 'today'.
  RETURN NOT allwrite.is_deterministic_text(using_text) OR current_setting('allwrite.string_source', true) IS DISTINCT FROM 'false'
    AND (using_text ~* '\m(date|time|timetz|timestamp|timestamptz|(date|ts|tstz)(multi)?range)\M' OR allwrite.contained_types(types) && ARRAY[@clockTypes@]::oid[]);
END $$;
REVOKE ALL ON FUNCTION allwrite.converts_on_origin(text, oid[]) FROM PUBLIC;

-- Returns whether the command adds a column, and may have filled it by an expression that the catalogs no longer show.
CREATE OR REPLACE FUNCTION allwrite.replaces_new_default(statement text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN allwrite.mentions(statement, 'default') AND allwrite.has_word(statement, 'add')
                   AND statement ~* '\mset\M.*\mdefault\M' AND regexp_count(statement, '\mdefault\M', 1, 'i') > 1
              THEN NOT allwrite.is_deterministic_text(statement) ELSE false END
$$;

-- Returns whether the command evaluates anything on these tables that is not deterministic.
CREATE OR REPLACE FUNCTION allwrite.evaluates_on_origin(statement text, relations oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF EXISTS (SELECT FROM allwrite.validated_checks(relations) tree WHERE NOT allwrite.is_deterministic_tree(tree)) THEN RETURN true; END IF;
  IF statement ~* '\m(add|type|expression)\M' AND EXISTS (
       SELECT FROM allwrite.changed_columns(relations) c
        WHERE c.type >= 16384 AND NOT allwrite.are_deterministic_types(ARRAY[c.type])
           -- A type change stores the default again, but does not evaluate it.
           OR (c.generated OR statement ~* '\madd\M') AND (c.identity OR c.expression IS NOT NULL AND (
                NOT allwrite.is_deterministic_tree(c.expression) OR allwrite.names_moment(statement) AND allwrite.has_clock_constant(c.expression)))) THEN
    RETURN true;
  END IF;
  RETURN allwrite.replaces_new_default(statement) OR allwrite.converts_on_origin(statement, relations);
END $$;
REVOKE ALL ON FUNCTION allwrite.evaluates_on_origin(text, oid[]) FROM PUBLIC;

-- Returns whether the command checks rows against a partition key that is not deterministic.
CREATE OR REPLACE FUNCTION allwrite.partitions_on_origin(statement text, relations oid[]) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN allwrite.has_word(statement, 'partition') THEN EXISTS (
    SELECT FROM pg_partitioned_table p WHERE p.partexprs IS NOT NULL AND NOT allwrite.is_deterministic_tree(p.partexprs::text)
       AND EXISTS (SELECT FROM pg_partition_tree(p.partrelid) t WHERE t.relid = ANY (relations))) ELSE false END
$$;
REVOKE ALL ON FUNCTION allwrite.partitions_on_origin(text, oid[]) FROM PUBLIC;

-- The user's functions that the replay could call while it plans the command's expressions. A function is left out if an index or a partition key
-- calls it on anything but a column: the relation cache might keep that call folded to the stub's result.
CREATE OR REPLACE FUNCTION allwrite.functions_to_stub(relations oid[]) RETURNS text[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  WITH columns AS MATERIALIZED (SELECT * FROM allwrite.changed_columns(relations)),
  trees AS MATERIALIZED (SELECT tree FROM allwrite.validated_checks(relations) tree UNION SELECT allwrite.existing_checks(relations)
                          UNION SELECT expression FROM columns),
  types AS MATERIALIZED (SELECT allwrite.contained_types(ARRAY(
    SELECT type FROM columns UNION SELECT m[1]::oid FROM trees, regexp_matches(tree, ':resulttype (\d+)', 'g') m)) AS list),
  called AS MATERIALIZED (
    SELECT DISTINCT f FROM (SELECT tree FROM trees UNION ALL SELECT k.conbin::text FROM types, pg_constraint k WHERE k.contypid = ANY (types.list)) t,
           allwrite.tree_functions(t.tree) f WHERE f >= 16384)
  SELECT ARRAY(
    SELECT p.oid::regprocedure::text FROM called JOIN pg_proc p ON p.oid = called.f JOIN pg_language l ON l.oid = p.prolang
     WHERE l.lanname NOT IN ('c', 'internal') AND p.pronamespace NOT IN ('pg_catalog'::regnamespace, 'allwrite'::regnamespace)
       AND NOT EXISTS (
         SELECT FROM (SELECT 'pg_proc'::regclass, p.oid UNION ALL SELECT 'pg_operator'::regclass, o.oid FROM pg_operator o WHERE o.oid >= 16384 AND o.oprcode = p.oid) u (class, object)
           JOIN pg_depend d ON d.refclassid = u.class AND d.refobjid = u.object
          WHERE d.classid IN ('pg_amproc'::regclass, 'pg_amop'::regclass) OR d.classid = 'pg_class'::regclass AND (u.class = 'pg_operator'::regclass
            OR concat((SELECT concat(i.indexprs, i.indpred) FROM pg_index i WHERE i.indexrelid = d.objid),
                      (SELECT t.partexprs FROM pg_partitioned_table t WHERE t.partrelid = d.objid)) ~ concat(':funcid ', p.oid, ' (?![^{}]*:args \(\{VAR )'))))
$$;
REVOKE ALL ON FUNCTION allwrite.functions_to_stub(oid[]) FROM PUBLIC;

-- The domains whose nondeterministic default the replay could evaluate for a new column.
CREATE OR REPLACE FUNCTION allwrite.domains_to_stub(relations oid[]) RETURNS text[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT t.oid::regtype::text FROM pg_type t
                WHERE t.oid = ANY (ARRAY(SELECT c.type FROM allwrite.changed_columns(relations) c)) AND NOT allwrite.is_deterministic_tree(t.typdefaultbin::text))
$$;
REVOKE ALL ON FUNCTION allwrite.domains_to_stub(oid[]) FROM PUBLIC;

-- Journals the call of suspend_evaluation() before the command, and returns true, unless there is nothing to suspend.
CREATE OR REPLACE FUNCTION allwrite.journal_suspension(relations oid[], functions text[], domains text[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE hidden text[] := ARRAY(
  SELECT c.oid::regclass::text FROM pg_class c
   WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'm') AND c.relpersistence <> 't' AND c.relnamespace <> 'allwrite'::regnamespace
     AND c.oid NOT IN (SELECT relation FROM allwrite.rewritten) AND pg_relation_size(c.oid) > 0);
BEGIN
  IF hidden || functions || domains = '{}' THEN RETURN false; END IF;
  PERFORM allwrite.journal(format('SELECT allwrite.suspend_evaluation(%L, %L, %L)', hidden, functions, domains), 'allwrite', '{"search_path": "pg_catalog"}', '{}', 'value');
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_suspension(oid[], text[], text[]) FROM PUBLIC;

-- The tables on which the running command has built an index from rows or that it has rewritten, as settings for the replay (apply.sql, apply_unevaluated).
CREATE OR REPLACE FUNCTION allwrite.indexed_tables(relations oid[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE since bigint := allwrite.last_checkpoint();
BEGIN
  RETURN (SELECT jsonb_strip_nulls(jsonb_build_object('allwrite.indexed', json_agg(DISTINCT i.indrelid::regclass::text)::text))
            FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid
           WHERE i.indrelid = ANY (relations) AND c.relpersistence <> 't' AND c.relkind <> 't'
             AND (allwrite.written_after(i.xmin, i.cmin, since) OR i.indrelid IN (SELECT relation FROM allwrite.rewritten)));
END $$;
REVOKE ALL ON FUNCTION allwrite.indexed_tables(oid[]) FROM PUBLIC;

-- Journals what the other nodes must do before the command. Returns NULL if they can evaluate it themselves, otherwise the facts for catalog/resolve.ts:
--   nullUsing     replace each USING by NULL
--   nullDefaults  the new columns whose DEFAULT is replaced by NULL
--   suspended     the command must be followed by resume_evaluation()
-- altered: the relations that the command names. relations: all that it may have changed or scanned.
CREATE OR REPLACE FUNCTION allwrite.plan_origin_only(tag text, statement text, altered oid[], relations oid[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE converts boolean := false; defaults name[] := '{}'; suspended boolean;
  since bigint := allwrite.last_checkpoint(); validated oid[] := '{}'; under_policies boolean;
BEGIN
  IF tag = 'ALTER TABLE' THEN
    SELECT coalesce(array_agg(k.conrelid), '{}'), bool_or(EXISTS (SELECT FROM pg_class c WHERE c.oid IN (k.conrelid, k.confrelid) AND c.relrowsecurity AND k.contype = 'f'))
      INTO validated, under_policies FROM pg_constraint k
     WHERE k.conrelid = ANY (relations) AND k.contype IN ('c', 'f') AND k.convalidated AND allwrite.written_after(k.xmin, k.cmin, since);
  END IF;
  IF tag = 'ALTER DOMAIN' THEN relations := relations || 0::oid; END IF;
  IF NOT (EXISTS (SELECT FROM allwrite.rewritten r WHERE r.travels OR under_policies)
          OR tag IN ('ALTER TABLE', 'ALTER DOMAIN', 'ALTER TYPE') AND allwrite.evaluates_on_origin(statement, relations)
          OR tag IN ('ALTER TABLE', 'CREATE TABLE') AND (allwrite.partitions_on_origin(statement, relations)
            -- To skip a scan, PostgreSQL simplifies the existing CHECKs, which calls their functions.
            OR (allwrite.has_word(statement, 'partition')
                OR tag = 'ALTER TABLE' AND allwrite.mentions(statement, 'null')
                   AND statement ~* '\mset\M.*\mnull\M') AND EXISTS (
              SELECT FROM allwrite.existing_checks(relations) tree, allwrite.tree_functions(tree) f WHERE f >= 16384 AND NOT allwrite.is_deterministic_function(f)))) THEN
    RETURN CASE WHEN validated <> '{}' AND allwrite.journal_suspension(validated, '{}', '{}') THEN '{"suspended": true}'::jsonb END;
  END IF;
  PERFORM allwrite.reject_catalog_dml();
  IF tag = 'ALTER TABLE' THEN
    converts := allwrite.converts_on_origin(statement, relations);
    -- A volatile built-in default (gen_random_uuid()) stays: PostgreSQL evaluates it for each row, and there is none.
    defaults := ARRAY(SELECT DISTINCT c.name FROM allwrite.changed_columns(relations) c
      WHERE statement ~* '\madd\M' AND NOT c.generated AND (allwrite.replaces_new_default(statement) OR c.new_expression
        AND NOT allwrite.is_deterministic_tree(c.expression) AND NOT (
          SELECT coalesce(bool_and(p.oid < 16384) AND bool_or(p.provolatile = 'v'), false) FROM allwrite.tree_functions(c.expression) f JOIN pg_proc p ON p.oid = f)));
  END IF;
  -- ALTER TYPE ... CASCADE adds columns to typed tables, which it does not name.
  IF tag = 'ALTER TYPE' THEN altered := relations; END IF;
  IF tag IN ('ALTER TABLE', 'ALTER TYPE') THEN
    -- The value of a default that PostgreSQL computed once is replicated by journal_missing(), unless reading it could run code of the type's owner.
    PERFORM allwrite.note_rewritten(c.oid, true, false) FROM pg_class c
     WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.oid = ANY (ARRAY(
             WITH RECURSIVE tree (relation) AS (SELECT unnest(altered) UNION SELECT i.inhrelid FROM tree JOIN pg_inherits i ON i.inhparent = tree.relation)
             SELECT relation FROM tree))
       AND c.oid NOT IN (SELECT relation FROM allwrite.rewritten) AND pg_relation_size(c.oid) > 0
       AND (converts OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.atthasmissing
                                   AND allwrite.written_after(a.xmin, a.cmin, since) AND allwrite.plain_type(a.atttypid) IS NULL));
  END IF;
  UPDATE allwrite.rewritten SET travels = true;
  PERFORM allwrite.journal_emptying();
  -- A foreign key that the command has validated must not find rows on the referencing side only.
  suspended := allwrite.journal_suspension(
    relations || ARRAY(SELECT k.conrelid FROM pg_constraint k WHERE k.contype = 'f' AND allwrite.written_after(k.xmin, k.cmin, since)),
    allwrite.functions_to_stub(relations), allwrite.domains_to_stub(relations));
  RETURN jsonb_build_object('nullUsing', converts, 'nullDefaults', defaults, 'suspended', suspended);
END $$;
REVOKE ALL ON FUNCTION allwrite.plan_origin_only(text, text, oid[], oid[]) FROM PUBLIC;

-- The bounds of the partitions that the running command has created or attached, by table name, as facts for catalog/resolve.ts. PostgreSQL
-- evaluates the expressions of a bound once and stores constants.
CREATE OR REPLACE FUNCTION allwrite.partition_bounds(relations oid[]) RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, MDY' SET IntervalStyle = iso_8601 SET extra_float_digits = 1 SET bytea_output = hex AS $$
  SELECT jsonb_strip_nulls(jsonb_build_object('bounds', jsonb_object_agg(c.relname, pg_get_expr(c.relpartbound, c.oid) ORDER BY c.cmin::text::bigint)))
    FROM (SELECT allwrite.last_checkpoint() AS since OFFSET 0) s, pg_class c
   WHERE c.oid = ANY (relations) AND c.relpartbound IS NOT NULL AND allwrite.written_after(c.xmin, c.cmin, s.since)
$$;
REVOKE ALL ON FUNCTION allwrite.partition_bounds(oid[]) FROM PUBLIC;

-- ### On the other nodes

-- What hide_rows() and suspend_evaluation() must restore. Rows exist only inside the replay's transaction.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.hidden_table (
  relation oid PRIMARY KEY, relfilenode oid, reltablespace oid, relpages integer, reltuples real, relallvisible integer, relallfrozen integer,
  indexes oid[], checked_indexes oid[]);
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.stubbed_function (function oid PRIMARY KEY, prolang oid, prosrc text, provolatile "char");
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.stubbed_domain (type oid PRIMARY KEY, typdefaultbin pg_node_tree, typdefault text);
REVOKE ALL ON allwrite.hidden_table, allwrite.stubbed_function, allwrite.stubbed_domain FROM PUBLIC;

DROP FUNCTION IF EXISTS allwrite.hide_rows(regclass), allwrite.show_rows(jsonb), allwrite.suspend_evaluation(text[], text[]);

-- Until show_rows() the tables appear empty to this transaction, because they point to the file of an empty table.
CREATE OR REPLACE FUNCTION allwrite.hide_rows(tables oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass;
BEGIN
  IF tables = '{}' THEN RETURN; END IF;
  -- Keeps VACUUM and ANALYZE away. LOCK does not accept a materialized view.
  FOR target IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY (tables) AND c.relkind = 'r' ORDER BY c.oid LOOP
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', target);
  END LOOP;
  CREATE TABLE allwrite.no_rows ();
  INSERT INTO allwrite.hidden_table
  SELECT c.oid, c.relfilenode, c.reltablespace, c.relpages, c.reltuples, c.relallvisible, c.relallfrozen,
         ARRAY(SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = c.oid), ARRAY(SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = c.oid AND i.indcheckxmin)
    FROM pg_class c WHERE c.oid = ANY (tables) AND c.relkind IN ('r', 'm');
  -- The existing indexes still point to rows. The planner ignores an index with this flag in the transaction that set it.
  UPDATE pg_index SET indcheckxmin = true WHERE indrelid = ANY (tables);
  UPDATE pg_class c SET relfilenode = e.relfilenode, reltablespace = e.reltablespace
    FROM pg_class e WHERE c.oid = ANY (tables) AND c.relkind IN ('r', 'm') AND e.oid = to_regclass('allwrite.no_rows');
END $$;
REVOKE ALL ON FUNCTION allwrite.hide_rows(oid[]) FROM PUBLIC;

-- Undoes hide_rows() and builds the indexes that were created meanwhile. If an index that calls the user's functions cannot be built on this node,
-- it stays invalid, as after a failed CREATE INDEX CONCURRENTLY. Returns whether that happened.
-- evaluate: false leaves all such indexes invalid and unused. This backend may have cached their expressions with stubs in place of the functions.
CREATE OR REPLACE FUNCTION allwrite.show_rows(evaluate boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE made regclass; invalid boolean := false;
BEGIN
  IF EXISTS (SELECT FROM allwrite.hidden_table h LEFT JOIN pg_class c ON c.oid = h.relation
              WHERE c.relfilenode IS DISTINCT FROM (SELECT relfilenode FROM pg_class WHERE oid = to_regclass('allwrite.no_rows'))) THEN
    RAISE EXCEPTION 'a table was rewritten or dropped while its rows were hidden' USING ERRCODE = 'XX000';
  END IF;
  UPDATE pg_class c SET relfilenode = h.relfilenode, reltablespace = h.reltablespace, relpages = h.relpages, reltuples = h.reltuples,
         relallvisible = h.relallvisible, relallfrozen = h.relallfrozen
    FROM allwrite.hidden_table h WHERE c.oid = h.relation;
  UPDATE pg_index i SET indcheckxmin = false FROM allwrite.hidden_table h WHERE i.indexrelid = ANY (h.indexes) AND i.indexrelid <> ALL (h.checked_indexes);
  IF to_regclass('allwrite.no_rows') IS NOT NULL THEN DROP TABLE allwrite.no_rows; END IF;
  FOR made IN SELECT i.indexrelid FROM allwrite.hidden_table h JOIN pg_index i ON i.indrelid = h.relation WHERE i.indexrelid <> ALL (h.indexes) LOOP
    IF NOT evaluate AND allwrite.by_functions(made) THEN
      UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = made;
      invalid := true;
      CONTINUE;
    END IF;
    BEGIN
      EXECUTE format('REINDEX INDEX %s', made);
    EXCEPTION WHEN OTHERS THEN
      IF NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
      BEGIN
        PERFORM allwrite.reindex_live_rows(made);
      EXCEPTION WHEN OTHERS THEN
        IF NOT allwrite.by_functions(made) OR NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
        UPDATE pg_index SET indisvalid = false WHERE indexrelid = made;
        invalid := true;
      END;
    END;
  END LOOP;
  DELETE FROM allwrite.hidden_table;
  RETURN invalid;
END $$;
REVOKE ALL ON FUNCTION allwrite.show_rows(boolean) FROM PUBLIC;

-- The signatures of the user's functions, except those in C, whose names occur in a statement.
CREATE OR REPLACE FUNCTION allwrite.functions_named_in(statement text) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT p.oid::regprocedure::text FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
                WHERE p.proname = ANY (allwrite.names_in(statement)) AND p.oid >= 16384 AND p.prokind = 'f' AND l.lanname NOT IN ('c', 'internal')
                  AND p.pronamespace NOT IN ('pg_catalog'::regnamespace, 'allwrite'::regnamespace)
                  AND NOT EXISTS (SELECT FROM pg_namespace n WHERE n.oid = p.pronamespace AND n.nspname ~ '^pg_temp_'))
$$;

CREATE OR REPLACE FUNCTION allwrite.suspend_evaluation(tables text[], functions text[], domains text[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.hide_rows(tables::regclass[]::oid[]);
  INSERT INTO allwrite.stubbed_function SELECT p.oid, p.prolang, p.prosrc, p.provolatile FROM pg_proc p WHERE p.oid = ANY (functions::regprocedure[]::oid[]);
  -- A volatile stub would cause a rewrite that the origin avoided by inlining the function.
  UPDATE pg_proc p SET prolang = l.oid, prosrc = 'BEGIN RETURN NULL; END', provolatile = CASE p.provolatile WHEN 'v' THEN 's' ELSE p.provolatile END
    FROM pg_language l WHERE l.lanname = 'plpgsql' AND p.oid = ANY (functions::regprocedure[]::oid[]);
  INSERT INTO allwrite.stubbed_domain SELECT t.oid, t.typdefaultbin, t.typdefault FROM pg_type t WHERE t.oid = ANY (domains::regtype[]::oid[]);
  UPDATE pg_type SET typdefaultbin = NULL, typdefault = NULL WHERE oid = ANY (domains::regtype[]::oid[]);
END $$;
REVOKE ALL ON FUNCTION allwrite.suspend_evaluation(text[], text[], text[]) FROM PUBLIC;

-- Undoes suspend_evaluation(). The argument and the result are those of show_rows().
CREATE OR REPLACE FUNCTION allwrite.resume_evaluation(evaluate boolean DEFAULT true) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  WITH restored AS (DELETE FROM allwrite.stubbed_function RETURNING *)
  UPDATE pg_proc p SET prolang = r.prolang, prosrc = r.prosrc, provolatile = r.provolatile FROM restored r WHERE p.oid = r.function;
  WITH restored AS (DELETE FROM allwrite.stubbed_domain RETURNING *)
  UPDATE pg_type t SET typdefaultbin = r.typdefaultbin, typdefault = r.typdefault FROM restored r WHERE t.oid = r.type;
  RETURN allwrite.show_rows(evaluate);
END $$;
REVOKE ALL ON FUNCTION allwrite.resume_evaluation(boolean) FROM PUBLIC;
