/**
 * Replicates commands that rewrite a table, such as ALTER TABLE with a volatile default, an identity column or a new
 * type. A rewrite is not visible to logical decoding.
 *
 * If the result could differ between nodes, the rows are replicated (ADR 42). The origin's record has a statement
 * before the command that empties the table, and a bulk load after it with all rows as they are on the origin.
 * The other nodes thus run the command on an empty table, so they evaluate no default, allocate no sequence value and
 * have no row that could violate a constraint.
 *
 * If the result should be the same everywhere, each node computes it, and the results are compared.
 *
 * The table_rewrite event identifies a table before its rows change, and its contents are read when the command has
 * ended. In between, `allwrite.rewritten` holds the table, where functions that the rewrite calls cannot change it.
 */

-- Returns the number of row changes that this transaction has made to a table so far.
CREATE OR REPLACE FUNCTION allwrite.changes_of(target oid) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT pg_stat_get_xact_tuples_inserted($1) + pg_stat_get_xact_tuples_updated($1) + pg_stat_get_xact_tuples_deleted($1)
$$;

-- Records a table of the running command. with_rows: its rows are replicated. compared: otherwise, its new columns are compared by a digest.
DROP FUNCTION IF EXISTS allwrite.note_rewritten(oid, boolean), allwrite.has_own_default(oid, text), allwrite.computes_by_functions(oid),
  allwrite.note_missing(text), allwrite.note_missing(oid[], text);
CREATE OR REPLACE FUNCTION allwrite.note_rewritten(target oid, with_rows boolean, compared boolean) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO allwrite.rewritten AS r (relation, travels, compared, changed) VALUES ($1, $2, $3, allwrite.changes_of($1))
  ON CONFLICT (relation) DO UPDATE SET travels = r.travels OR excluded.travels, compared = r.compared OR excluded.compared, changed = excluded.changed
$$;
REVOKE ALL ON FUNCTION allwrite.note_rewritten(oid, boolean, boolean) FROM PUBLIC;

-- Called by the event trigger before a table is rewritten. reason: bit 4 means that a column gets a new type.
CREATE OR REPLACE FUNCTION allwrite.before_rewrite(target regclass, reason integer, tag text, context text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE statement text := coalesce(allwrite.statement_text(context), current_query()); with_rows boolean;
BEGIN
  -- Check the file size instead of running a query. A query would be planned with the indexes on the changed column,
  -- which exist but are not built yet (XX001).
  -- The rewrite of a materialized view only copies its rows.
  IF (SELECT relpersistence = 't' OR relkind = 'm' FROM pg_class WHERE oid = target) OR pg_relation_size(target) = 0 THEN RETURN; END IF;
  -- A rewrite also rebuilds the indexes, and one that calls the user's functions could find duplicates on another node.
  with_rows := allwrite.evaluates_on_origin(statement, ARRAY[target::oid])
            OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND (i.indisunique OR i.indisexclusion) AND allwrite.by_functions(i.indexrelid));
  IF allwrite.in_extension_script(context) THEN
    IF with_rows THEN
      RAISE EXCEPTION '% of an extension''s script would store values in table "%" that differ from node to node', tag, target
        USING ERRCODE = '0A000', HINT = 'Each node runs the script independently.';
    END IF;
    RETURN;
  END IF;
  PERFORM allwrite.note_rewritten(target, with_rows, reason & 4 <> 0);
  -- Values allocated from now on are kept, so they must come from this node's leased range, or be the first values of a
  -- sequence that the command created.
  IF with_rows THEN PERFORM allwrite.settle_sequences(true, statement); END IF;
  IF with_rows THEN PERFORM allwrite.observe_emptying(target); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.before_rewrite(regclass, integer, text, text) FROM PUBLIC;

-- Journals, before the command, the statements that empty the tables whose rows are replicated after it.
CREATE OR REPLACE FUNCTION allwrite.journal_emptying() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE moved record;
BEGIN
  FOR moved IN SELECT c.oid, c.relname, n.nspname, format('%I.%I', n.nspname, c.relname) AS name, r.changed
                 FROM allwrite.rewritten r JOIN pg_class c ON c.oid = r.relation JOIN pg_namespace n ON n.oid = c.relnamespace WHERE r.travels LOOP
    IF allwrite.changes_of(moved.oid) <> moved.changed THEN
      RAISE EXCEPTION 'a function that changes rows of table % while it is rewritten is not supported in a cluster', moved.name
        USING ERRCODE = '0A000', HINT = 'Add the column without a default, UPDATE the rows, then SET DEFAULT.';
    END IF;
    PERFORM allwrite.journal(format('SELECT allwrite.empty_table(%L)', moved.name), 'allwrite', '{"search_path": "pg_catalog"}',
                             ARRAY[concat(moved.nspname, '.', moved.relname)], 'value');
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_emptying() FROM PUBLIC;

-- Journals, after the command, the rows or the digests that other nodes compare. path: the session's search_path, on
-- which functions in CHECKs and indexes may rely.
CREATE OR REPLACE FUNCTION allwrite.journal_rewritten(path text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE changed record;
BEGIN
  -- Most commands rewrite nothing. Return early so that they take no write lock.
  IF NOT EXISTS (SELECT FROM allwrite.rewritten) THEN RETURN; END IF;
  FOR changed IN SELECT c.oid, n.nspname, c.relname, r.travels, r.compared
                   FROM allwrite.rewritten r JOIN pg_class c ON c.oid = r.relation JOIN pg_namespace n ON n.oid = c.relnamespace LOOP
    IF changed.travels THEN PERFORM allwrite.journal_rows(changed.oid, path);
    ELSIF changed.compared THEN PERFORM allwrite.journal_digests(changed.oid, changed.nspname, changed.relname);
    END IF;
  END LOOP;
  DELETE FROM allwrite.rewritten;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_rewritten(text) FROM PUBLIC;

-- Each node computes a deterministic type change itself. As a safety net it compares a digest with the origin's, and is rebuilt if they differ.
CREATE OR REPLACE FUNCTION allwrite.journal_digests(target oid, schema_name name, table_name name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE attribute name;
BEGIN
  FOR attribute IN SELECT a.attname FROM pg_attribute a
                    WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v'
                      AND (allwrite.own_write(a.xmin) OR EXISTS (SELECT FROM pg_attrdef d WHERE d.adrelid = target AND d.adnum = a.attnum
                                                                    AND a.attgenerated = 's' AND allwrite.own_write(d.xmin))) LOOP
    PERFORM allwrite.journal(format('SELECT allwrite.compare_digest(%L, %L, %L)', format('%I.%I', schema_name, table_name), attribute,
      allwrite.column_digest(target, attribute)), 'allwrite', '{"search_path": "pg_catalog"}', ARRAY[concat(schema_name, '.', table_name)], 'value');
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_digests(oid, name, name) FROM PUBLIC;

-- The agent runs this on the other nodes. All rows of the table are inserted again after the next command. Logical decoding would show a
-- TRUNCATE or DELETE to users' replication slots, so the table exchanges its files with those of an empty table instead.
CREATE OR REPLACE FUNCTION allwrite.empty_table(relation text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target regclass := relation::regclass;
BEGIN
  -- Take the command's own lock first, to avoid a lock upgrade.
  EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE', target);
  CREATE TABLE allwrite.old_rows (toasted text);
  WITH pair AS (SELECT p.* FROM pg_class t, pg_class e, LATERAL (VALUES (t.oid, e.oid), (t.reltoastrelid, e.reltoastrelid)) AS p (own, empty)
                 WHERE t.oid = target AND e.oid = to_regclass('allwrite.old_rows') AND p.own <> 0)
  UPDATE pg_class c SET relfilenode = other.relfilenode, relpages = 0, reltuples = -1, relallvisible = 0, relallfrozen = 0
    FROM (SELECT own, empty FROM pair UNION ALL SELECT empty, own FROM pair) AS p (one, other) JOIN pg_class other ON other.oid = p.other
   WHERE c.oid = p.one;
  DROP TABLE allwrite.old_rows;
  PERFORM allwrite.run_without_rows(ARRAY[target::oid], format('REINDEX TABLE %s', target), NULL);
END $$;
REVOKE ALL ON FUNCTION allwrite.empty_table(text) FROM PUBLIC;

-- The agent calls this before and after it inserts those rows. Logical decoding skips the rows of a table that is marked as a rewrite's target.
CREATE OR REPLACE FUNCTION allwrite.mark_refill(target regclass, refilling boolean) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_class c SET relrewrite = CASE WHEN refilling THEN c.oid ELSE 0 END WHERE c.oid IN (target, (SELECT t.reltoastrelid FROM pg_class t WHERE t.oid = target))
$$;
REVOKE ALL ON FUNCTION allwrite.mark_refill(regclass, boolean) FROM PUBLIC;
