/** Functions that the agent runs on the other nodes, inside its apply transaction. */

-- The base type whose values a column of this type stores, if reading one runs only code that a superuser installed.
CREATE OR REPLACE FUNCTION allwrite.plain_type(type oid) RETURNS oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE base oid := type; kind "char"; element oid;
BEGIN
  LOOP
    SELECT t.typtype, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END INTO kind, element FROM pg_type t WHERE t.oid = base;
    EXIT WHEN kind <> 'd';
    base := element;
  END LOOP;
  IF kind NOT IN ('b', 'e') THEN RETURN NULL; END IF;
  IF element <> 0 AND (SELECT t.typtype NOT IN ('b', 'e') OR t.typelem <> 0 FROM pg_type t WHERE t.oid = element) THEN RETURN NULL; END IF;
  RETURN base;
END $$;

-- Returns true if equal values of the type are indistinguishable, which B-tree deduplication also requires. For
-- example, numeric's 1.0 and 1.00 are equal but not identical. bpchar is excluded because of trailing spaces.
-- Collations are checked by the caller (apply/equal-rows.ts).
CREATE OR REPLACE FUNCTION allwrite.equal_is_same(type oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT type <> 'bpchar'::regtype AND EXISTS (
    SELECT FROM pg_opclass o JOIN pg_am m ON m.oid = o.opcmethod
      JOIN pg_amproc a ON a.amprocfamily = o.opcfamily AND a.amproclefttype = o.opcintype AND a.amprocrighttype = o.opcintype AND a.amprocnum = 4
     WHERE m.amname = 'btree' AND o.opcdefault
       AND o.opcintype = CASE WHEN (SELECT t.typtype FROM pg_type t WHERE t.oid = type) = 'e' THEN 'anyenum'::regtype
                              WHEN type = 'varchar'::regtype THEN 'text'::regtype ELSE type END)
$$;

-- After ALTER TABLE ... ADD COLUMN ... DEFAULT now(), gives existing rows the origin node's value (RULES 7). The value
-- is stored once in pg_attribute and not in each row, so this is exact and cheap. value: the text of attmissingval. A
-- domain's value is stored as its base type, so no CHECK of an ordinary user runs with the agent's privileges.
CREATE OR REPLACE FUNCTION allwrite.set_missing(relation text, attribute text, value text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
DECLARE target regclass := relation::regclass; base oid; modifier integer;
BEGIN
  SELECT allwrite.plain_type(atttypid), atttypmod INTO STRICT base, modifier FROM pg_attribute WHERE attrelid = target AND attname = attribute;
  IF base IS NULL THEN RAISE EXCEPTION 'column "%" of % has no base type', attribute, relation USING ERRCODE = 'XX000'; END IF;
  -- If the default evaluated to NULL on this node, there is no missing value yet.
  UPDATE pg_attribute SET attmissingval = array_in(value::cstring, base, modifier)::anyarray, atthasmissing = true
   WHERE attrelid = target AND attname = attribute;
END $$;
REVOKE ALL ON FUNCTION allwrite.set_missing(text, text, text) FROM PUBLIC;

-- Builds a query for a digest of a column's values that is independent of row order. Nodes compare it after an ALTER
-- TYPE (journal_digests).
CREATE OR REPLACE FUNCTION allwrite.digest_query(target regclass, attribute text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('SELECT concat(count(*), '' '', sum(hashtextextended(concat(t.%1$I), num_nulls(t.%1$I))::numeric)) FROM ONLY %2$s t', attribute, target)
$$;

CREATE OR REPLACE FUNCTION allwrite.column_digest(target regclass, attribute text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
BEGIN
  RETURN allwrite.run_scan(target, allwrite.digest_query(target, attribute));
END $$;
REVOKE ALL ON FUNCTION allwrite.column_digest(regclass, text) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.compare_digest(relation text, attribute text, digest text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
BEGIN
  IF allwrite.as_owner(relation::regclass, allwrite.digest_query(relation::regclass, attribute)) <> digest THEN
    RAISE EXCEPTION 'ALTER TYPE produced different values for column "%" of % on this node than on the origin node', attribute, relation USING ERRCODE = 'XX001';
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.compare_digest(text, text, text) FROM PUBLIC;

-- Returns a value's text as it appears in the stream, regardless of session settings, for comparison with the origin's
-- generated values. Runs as the caller.
CREATE OR REPLACE FUNCTION allwrite.exact_text(value anyelement) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp @setExact@ AS $$
  SELECT CASE WHEN num_nulls(value) = 1 THEN 'null' ELSE concat('=', value) END
$$;

-- Truncates the tables and partitions that the stream names. It never names a partitioned table, so this adds those whose partitions are
-- all named: a publication with publish_via_partition_root reports only their TRUNCATE. PostgreSQL also requires every referencing table
-- to be listed, even a partitioned one without partitions.
CREATE OR REPLACE FUNCTION allwrite.truncate(VARIADIC tables text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE named oid[] := ARRAY(SELECT t::regclass::oid FROM unnest(tables) t); command text;
BEGIN
  command := '@applyMark@ TRUNCATE ' || (
    WITH RECURSIVE ancestors AS MATERIALIZED (SELECT DISTINCT pg_partition_ancestors(leaf)::oid AS relation FROM unnest(named) leaf),
    listed (relation) AS (
      SELECT unnest(named)
      -- Truncating an ancestor must reach nothing else: no other rows, and no partitioned table that a foreign key references.
      UNION SELECT a.relation FROM ancestors a WHERE NOT EXISTS (
        SELECT FROM pg_partition_tree(a.relation) p
         WHERE p.relid NOT IN (SELECT relation FROM ancestors) AND (p.isleaf OR EXISTS (SELECT FROM pg_constraint f WHERE f.confrelid = p.relid AND f.conparentid = 0)))
      UNION SELECT f.conrelid FROM listed l JOIN pg_constraint f ON f.confrelid = l.relation,
             LATERAL (SELECT oid, relkind FROM pg_class WHERE oid = f.conrelid OFFSET 0) c
       WHERE c.relkind = 'p' AND NOT EXISTS (SELECT FROM pg_partition_tree(c.oid) p WHERE p.isleaf AND p.relid <> ALL (named)))
    SELECT string_agg(CASE c.relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || c.oid::regclass, ', ')
      FROM listed l, LATERAL (SELECT oid, relkind FROM pg_class WHERE oid = l.relation OFFSET 0) c);
  PERFORM allwrite.run_without_rows(named, command, NULL);
END $$;
REVOKE ALL ON FUNCTION allwrite.truncate(text[]) FROM PUBLIC;

-- Describes a table's columns as the applying transaction sees them (apply/sql-applier/row-steps.ts). Flags are text, like all of the agent's results.
CREATE OR REPLACE FUNCTION allwrite.applied_columns(target regclass, identifier_types oid[])
RETURNS TABLE (name name, generated "char", identity "char", key text, names text, uniques text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
  key_columns smallint[] := (SELECT k.conkey FROM pg_constraint k WHERE k.conrelid = target AND k.contype = 'p' AND NOT k.condeferrable);
  unique_count bigint := (SELECT count(*) FROM pg_index i WHERE i.indrelid = target AND (i.indisunique OR i.indisexclusion));
BEGIN
  RETURN QUERY
  SELECT a.attname, a.attgenerated, a.attidentity, (a.attnum = ANY (key_columns))::text,
         (identifier_types && CASE WHEN t.oid < 16384 THEN ARRAY[t.oid, t.typelem] WHEN t.typtype <> 'e' THEN allwrite.contained_types(ARRAY[t.oid]) END)::text, unique_count::text
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum;
END $$;
REVOKE ALL ON FUNCTION allwrite.applied_columns(regclass, oid[]) FROM PUBLIC;

-- Runs the agent's update of a catalog (apply/sql-applier/check-bypass.ts). The applier's own search_path is the origin session's, in which a
-- user's operator could be a better match than the built-in one.
CREATE OR REPLACE FUNCTION allwrite.edit_catalog(statement text, target regclass) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE result text;
BEGIN
  EXECUTE statement INTO result USING target;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.edit_catalog(text, regclass) FROM PUBLIC;

-- Returns whether an index calls functions that are not built in. Their IMMUTABLE marking is only the user's claim, so
-- they may fail here or return other values than on the origin.
CREATE OR REPLACE FUNCTION allwrite.by_functions(index oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = index
                    AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))
$$;

-- Returns false for errors that say nothing about the rows: a lost connection, a deadlock, a lack of resources, a cancel (apply/sql-applier/waivers.ts).
CREATE OR REPLACE FUNCTION allwrite.is_data_error(state text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN left(state, 2) <> ALL ('{08,40,53,55,57,58}');

-- Predicts the table on which a command that a release before 0.4.0 has journaled may build indexes. Later entries list the tables in allwrite.indexed.
CREATE OR REPLACE FUNCTION allwrite.indexed_table(statement text) RETURNS regclass
LANGUAGE sql STABLE AS $$
  SELECT pg_catalog.to_regclass((pg_catalog.regexp_match(statement, pg_catalog.replace(
    '^\s*(?:create\s+(?:unique\s+)?index\s+(?:if\s+not\s+exists\s+)?(?:NAME\s+)?on|alter\s+table(?:\s+if\s+exists)?)\s+(?:only\s+)?(NAME(?:\s*\.\s*NAME)?)',
    'NAME', '(?:"(?:[^"]|"")*"|[^\s".(]+)'), 'i'))[1])
$$;

-- Makes the indexes of these tables that call the user's functions invalid, unless they enforce a constraint. Returns their OIDs.
CREATE OR REPLACE FUNCTION allwrite.invalidate_function_indexes(tables oid[]) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE indexes oid[] := ARRAY(
  SELECT i.indexrelid FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
   WHERE i.indrelid = ANY (tables) AND c.relkind = 'i' AND i.indislive AND NOT i.indisunique AND NOT i.indisexclusion AND allwrite.by_functions(i.indexrelid));
BEGIN
  UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = ANY (indexes);
  RETURN indexes;
END $$;
REVOKE ALL ON FUNCTION allwrite.invalidate_function_indexes(oid[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.set_live(indexes oid[], live boolean) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_index SET indislive = live WHERE indexrelid = ANY (indexes);
  -- Only an update of pg_class makes this backend reload a table's list of indexes.
  UPDATE pg_class SET relhasindex = true WHERE oid IN (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (indexes))
$$;
REVOKE ALL ON FUNCTION allwrite.set_live(oid[], boolean) FROM PUBLIC;

-- If the statement is a replicated REINDEX, leaves its index invalid on this node, and returns true.
CREATE OR REPLACE FUNCTION allwrite.give_up_rebuild(statement text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE relation oid;
BEGIN
  UPDATE pg_index SET indisvalid = false, indisready = indisready AND (indisunique OR indisexclusion)
   WHERE indexrelid = to_regclass(substring(statement FROM '^REINDEX INDEX (.*)')) AND allwrite.by_functions(indexrelid)
  RETURNING indrelid INTO relation;
  IF NOT FOUND THEN RETURN false; END IF;
  UPDATE pg_class SET relhasindex = true WHERE oid = relation;
  PERFORM allwrite.settle_triggers(relation);
  RETURN true;
END $$;
REVOKE ALL ON FUNCTION allwrite.give_up_rebuild(text) FROM PUBLIC;

-- The further attempts at a command that may have failed to build an index. The second hides the rows, and builds the indexes afterwards
-- (show_rows). The third also stubs the user's IMMUTABLE functions, because the planner inlines them. A new index that calls them then stays invalid
-- until REINDEX. The fourth is for a rewrite, and skips the existing indexes that call such functions. Returns false, with nothing changed, if none helps.
-- These two functions run under the statement's search_path, so every name and operator is qualified.
CREATE OR REPLACE FUNCTION allwrite.apply_unevaluated(target regclass, statement text) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
  stubbed pg_catalog.bool; functions pg_catalog.text[]; invalid pg_catalog.bool; skipped pg_catalog.oid[];
  tables pg_catalog.oid[] := ARRAY(SELECT target::pg_catalog.oid WHERE target IS NOT NULL UNION SELECT relid FROM pg_catalog.pg_partition_tree(target)
    UNION SELECT pg_catalog.json_array_elements_text(nullif(pg_catalog.current_setting('allwrite.indexed', true), '')::pg_catalog.json)::pg_catalog.regclass);
BEGIN
  IF allwrite.give_up_rebuild(statement) THEN RETURN true; END IF;
  IF allwrite.apply_without_rows(tables, statement) THEN RETURN true; END IF;
  FOREACH stubbed IN ARRAY '{false,true}'::pg_catalog.bool[] LOOP
    functions := CASE WHEN stubbed THEN allwrite.functions_named_in(statement) ELSE '{}' END;
    CONTINUE WHEN CASE WHEN stubbed THEN functions OPERATOR(pg_catalog.=) '{}' ELSE tables OPERATOR(pg_catalog.=) '{}' END;
    BEGIN
      PERFORM allwrite.hide_rows(tables), allwrite.suspend_evaluation('{}', functions);
      EXECUTE allwrite.role_call() USING statement;
      invalid := allwrite.resume_evaluation(NOT stubbed);
      IF invalid OR NOT stubbed OR tables OPERATOR(pg_catalog.=) '{}' THEN RETURN true; END IF;
      RAISE EXCEPTION 'no index build failed because of a function';
    EXCEPTION WHEN OTHERS THEN
      IF NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
    END;
  END LOOP;
  BEGIN
    skipped := allwrite.invalidate_function_indexes(tables);
    IF skipped OPERATOR(pg_catalog.=) '{}' THEN RETURN false; END IF;
    PERFORM allwrite.set_live(skipped, false);
    EXECUTE allwrite.role_call() USING statement;
    PERFORM allwrite.set_live(skipped, true);
    RETURN true;
  EXCEPTION WHEN OTHERS THEN
    IF NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
    RETURN false;
  END;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_unevaluated(regclass, text) FROM PUBLIC;

-- target: the table on which the command may build indexes, or NULL.
CREATE OR REPLACE FUNCTION allwrite.apply_indexing(target regclass, statement text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE allwrite.role_call() USING statement;
EXCEPTION WHEN OTHERS THEN
  -- If the origin has suspended evaluation already, it is not the cause.
  IF NOT allwrite.is_data_error(SQLSTATE) OR EXISTS (SELECT FROM allwrite.hidden_table) OR EXISTS (SELECT FROM allwrite.stubbed_function)
     OR EXISTS (SELECT FROM allwrite.stubbed_domain) THEN
    RAISE;
  END IF;
  IF NOT allwrite.apply_unevaluated(target, statement) THEN RAISE; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_indexing(regclass, text) FROM PUBLIC;

-- Like set_config(), but skips a value that names a missing object. The origin's session keeps such a name after a
-- DROP, and a record's settings may name an object that the record has yet to create. The origin cannot have used it
-- either.
CREATE OR REPLACE FUNCTION allwrite.adopt_setting(name text, value text, is_local boolean) RETURNS text
LANGUAGE sql RETURN CASE WHEN CASE lower(name)
    WHEN 'default_text_search_config' THEN pg_input_is_valid(value, 'regconfig')
    WHEN 'default_table_access_method' THEN EXISTS (SELECT FROM pg_am a WHERE a.amname = value)
  END IS NOT FALSE THEN set_config(name, value, is_local) END;
REVOKE ALL ON FUNCTION allwrite.adopt_setting(text, text, boolean) FROM PUBLIC;

-- Runs another node's statement with its settings, in a runner of its role (runners.sql). end_statements() follows before the transaction is committed.
CREATE OR REPLACE FUNCTION allwrite.apply_statement(statement text, role text, settings jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  saved jsonb;
  enum pg_catalog.text := settings OPERATOR(pg_catalog.->>) 'allwrite.enum';
  labels pg_catalog.oid[];
  validity pg_catalog.jsonb := settings OPERATOR(pg_catalog.->>) 'allwrite.index_validity';
  borrowed pg_catalog.oid[];
  new_role pg_catalog.text := settings OPERATOR(pg_catalog.->>) 'allwrite.new_role';
BEGIN
  IF pg_catalog.to_regrole(new_role) IS NOT NULL THEN new_role := NULL; END IF;
  IF enum IS NOT NULL THEN labels := allwrite.label_oids(pg_catalog.to_regtype(enum)); END IF;
  IF statement OPERATOR(pg_catalog.~*) '\malter\s+(sequence|table)\M'
     AND (allwrite.needs_open_sequences('ALTER TABLE', statement) OR allwrite.needs_open_sequences('ALTER SEQUENCE', statement)) THEN
    PERFORM allwrite.open_sequences(statement);
    PERFORM allwrite.place_sequences(statement);
  -- LIKE copies the bounds of an identity sequence, and those of this node's range may be invalid for a new one.
  ELSIF statement OPERATOR(pg_catalog.~*) '\mcreate\M.*\mlike\M.*\mincluding\M' THEN
    PERFORM allwrite.open_sequences(statement);
  END IF;
  IF validity IS NOT NULL THEN borrowed := allwrite.borrow_validity(validity); END IF;
  PERFORM allwrite.open_to_role(role);
  SELECT pg_catalog.jsonb_object_agg(name, pg_catalog.current_setting(name, true)) INTO saved FROM pg_catalog.jsonb_object_keys(settings) AS name;
  PERFORM allwrite.adopt_setting(s.key, s.value, true) FROM pg_catalog.jsonb_each_text(settings) s
   WHERE (s.value OPERATOR(pg_catalog.=) pg_catalog.current_setting(s.key, true)) IS NOT TRUE;
  IF settings OPERATOR(pg_catalog.?) 'allwrite.first_oid' THEN PERFORM allwrite.prepare_oids(settings); END IF;
  IF statement OPERATOR(pg_catalog.~*) '\muser\M.*\mmapping\M|\msubscription\M|\m(role|user|group)\M.*\mpassword\M' THEN
    -- It may contain a password, so no message may reveal the statement or its context.
    PERFORM pg_catalog.set_config('log_min_error_statement', 'panic', true);
    PERFORM pg_catalog.set_config('log_error_verbosity', 'terse', true);
  END IF;
  IF statement OPERATOR(pg_catalog.~*) '\muser\M.*\mmapping\M|\msubscription\M' THEN
    BEGIN
      EXECUTE allwrite.role_call() USING statement;
    EXCEPTION WHEN OTHERS THEN
      RAISE EXCEPTION 'could not apply a user mapping or subscription command from the origin node: %', SQLSTATE USING ERRCODE = SQLSTATE;
    END;
  -- apply_indexing() starts a subtransaction. The values added to a new enum are usable at once only outside of one.
  ELSIF settings OPERATOR(pg_catalog.?) 'allwrite.indexed' OR allwrite.indexed_table(statement) IS NOT NULL OR statement OPERATOR(pg_catalog.~*) '\m(always|partition|exclude|statistics|index)\M'
        AND statement OPERATOR(pg_catalog.!~*) '\mtype\M.*\m(as\s+enum|add\s+value)\M' THEN
    PERFORM allwrite.apply_indexing(allwrite.indexed_table(statement), statement);
  ELSE
    EXECUTE allwrite.role_call() USING statement;
  END IF;
  -- A stub is no change of a function's code.
  IF NOT EXISTS (SELECT FROM allwrite.stubbed_function) THEN PERFORM allwrite.mark_outdated_indexes(); END IF;
  IF validity IS NOT NULL THEN PERFORM allwrite.restore_validity(validity, borrowed); END IF;
  IF settings OPERATOR(pg_catalog.?) 'allwrite.copied_indexes' THEN
    PERFORM allwrite.adopt_copied_indexes(
      (settings OPERATOR(pg_catalog.->>) 'allwrite.copied_indexes')::pg_catalog.jsonb);
  END IF;
  IF enum IS NOT NULL THEN
    PERFORM allwrite.adopt_label_oids(enum::pg_catalog.regtype, labels, (settings OPERATOR(pg_catalog.->>) 'allwrite.label_oids')::pg_catalog.oid[]);
  END IF;
  IF new_role IS NOT NULL THEN
    PERFORM allwrite.adopt_oids_of_role(pg_catalog.to_regrole(new_role), settings);
  END IF;
  IF settings OPERATOR(pg_catalog.?) 'allwrite.oids' THEN
    PERFORM allwrite.compare_oids((settings OPERATOR(pg_catalog.->>) 'allwrite.first_oid')::pg_catalog.oid, settings OPERATOR(pg_catalog.->>) 'allwrite.oids');
  END IF;
  IF settings OPERATOR(pg_catalog.?) 'allwrite.made' THEN
    PERFORM allwrite.name_as_at_home((settings OPERATOR(pg_catalog.->>) 'allwrite.first_oid')::pg_catalog.oid,
      ARRAY(SELECT pg_catalog.json_array_elements_text((settings OPERATOR(pg_catalog.->>) 'allwrite.made')::pg_catalog.json)));
  END IF;
  IF settings OPERATOR(pg_catalog.?) 'allwrite.objects' THEN PERFORM allwrite.adopt_oids(settings); END IF;
  PERFORM allwrite.adopt_setting(s.key, s.value, true) FROM pg_catalog.jsonb_each_text(saved) s
   WHERE (s.value OPERATOR(pg_catalog.=) pg_catalog.current_setting(s.key, true)) IS NOT TRUE;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_statement(text, text, jsonb) FROM PUBLIC;

-- Runs another node's ALTER ROLE … SET or ALTER DATABASE … SET. A runner cannot, because PostgreSQL rejects a value for `role` inside a SECURITY DEFINER
-- function. These commands call no user code, so changing the role is enough. SET search_path FROM CURRENT needs the origin's path.
CREATE OR REPLACE FUNCTION allwrite.apply_default(statement text, role text, settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET role = none AS $$
BEGIN
  PERFORM set_config('role', role, true), set_config('search_path', settings ->> 'search_path', true);
  EXECUTE statement;
END $$;
REVOKE ALL ON FUNCTION allwrite.apply_default(text, text, jsonb) FROM PUBLIC;

-- Called after a transaction's last statement. Settles the changed relations and returns their OIDs (schema-changes.ts).
CREATE OR REPLACE FUNCTION allwrite.end_statements() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed oid[];
BEGIN
  IF allwrite.has_changed_indexed_code() THEN
    PERFORM allwrite.record_indexed_code(true), allwrite.settle_index_triggers(NULL);
  END IF;
  changed := allwrite.changed_relations();
  PERFORM allwrite.close_to_role();
  PERFORM allwrite.settle_tables(changed);
  PERFORM allwrite.settle_index_settings();
  PERFORM allwrite.settle_sequences(false, NULL, coalesce(allwrite.moved_sequences(), changed));
  RETURN array_to_string(changed, ',');
END $$;
REVOKE ALL ON FUNCTION allwrite.end_statements() FROM PUBLIC;

-- Replaces end_statements() if the statements have only restarted sequences.
CREATE OR REPLACE FUNCTION allwrite.end_restarts() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.close_to_role();
  PERFORM allwrite.settle_sequences(false, NULL, allwrite.changed_relations());
  RETURN '';
END $$;
REVOKE ALL ON FUNCTION allwrite.end_restarts() FROM PUBLIC;

-- Terminates the sessions that own these temporary schemas (NULL: all that hold objects), and drops the objects that a crash has left in them
-- (apply/sql-applier/remedies.ts). other_databases: also terminates the clients of other databases, whose temporary schemas are not visible from here.
-- Returns whether there was anything to remove.
CREATE OR REPLACE FUNCTION allwrite.end_temporary_owners(schemas text[], other_databases boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE temporary record; removed boolean := false; wait_ms CONSTANT bigint := 5000;
BEGIN
  -- The schema's number is the backend's slot.
  FOR temporary IN SELECT n.oid, n.nspname, pg_stat_get_backend_pid(substr(n.nspname, 9)::integer) AS pid FROM pg_namespace n
                    WHERE n.nspname ~ '^pg_temp_\d+$' AND (schemas IS NULL OR n.nspname = ANY (schemas)) AND n.oid <> pg_my_temp_schema()
                      AND EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid) LOOP
    removed := true;
    PERFORM allwrite.raw_pg_terminate_backend(a.pid, wait_ms) FROM pg_stat_get_activity(temporary.pid) a
     WHERE a.pid = temporary.pid AND a.backend_type = 'client backend' AND a.usesysid <> 'allwrite'::regrole
       AND a.datid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database());
    IF EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = temporary.oid) THEN
      EXECUTE format('DROP SCHEMA %I CASCADE', temporary.nspname);
    END IF;
  END LOOP;
  IF NOT other_databases THEN RETURN removed; END IF;
  PERFORM allwrite.raw_pg_terminate_backend(a.pid, wait_ms) FROM pg_stat_get_activity(NULL) a
   WHERE a.backend_type = 'client backend' AND a.usesysid <> 'allwrite'::regrole AND a.datid <> (SELECT d.oid FROM pg_database d WHERE d.datname = current_database());
  RETURN removed OR FOUND;
END $$;
REVOKE ALL ON FUNCTION allwrite.end_temporary_owners(text[], boolean) FROM PUBLIC;
