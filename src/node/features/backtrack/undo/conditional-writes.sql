/**
 * Writes a change only if its row still has the expected values, and otherwise reports a conflict (ADR 90). Undo (undo.sql) and the script of
 * `region lost --sql` (lost-changes.sql) both use it. The caller
 *
 * 1. fills allwrite.row_change, and locks the tables with lock_for_past();
 * 2. calls match_rows(), which finds each row and compares its values;
 * 3. calls write_rows(), and then check_written_rows() (constraints.sql);
 * 4. rolls back if either of the two reports a conflict.
 *
 * It sets plan_cache_mode = force_custom_plan, because a plan that was cached for a few changes takes quadratic time for many.
 *
 * Triggers and cascades do not run, because the changes include their effects. Values are compared by the text that the journal has, because some
 * types have no equality operator, and others treat different values as equal. Statements that print or parse values run under use_journal_path().
 */

-- The conditional writes of a request (order/row-tracker.ts). The table is node-local, and its rows are short-lived.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.row_change (
  request uuid, number integer, unit integer NOT NULL, schema_name text NOT NULL, table_name text NOT NULL, action text NOT NULL,
  key jsonb NOT NULL, expected jsonb NOT NULL, wanted jsonb NOT NULL, conflict text, PRIMARY KEY (request, number));
-- The rows that a request has written, until their constraints are checked. A new row version has a place, and a deleted one has old_row.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.written_row (request uuid NOT NULL, relation oid NOT NULL, number integer NOT NULL, place tid, old_row jsonb);
CREATE INDEX IF NOT EXISTS written_row_index ON allwrite.written_row (request, relation, number);
REVOKE ALL ON allwrite.row_change, allwrite.written_row FROM PUBLIC;

-- The state of one change: the ctid of its row, the reason why it must not be written, and the current values of the columns that differ.
-- Only its row type is used. Dumps omit the tables of this schema, but not its composite types (catalog/extension-members.ts).
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.row_match (number integer, place tid, conflict text, present jsonb);

-- Returns a query for the changes of request $1 with the numbers $2, beside the places $3. The arrays give the planner the number of rows.
CREATE OR REPLACE FUNCTION allwrite.selected_changes() RETURNS text
LANGUAGE sql IMMUTABLE RETURN 'SELECT c.*, u.place FROM ROWS FROM (pg_catalog.unnest($2), pg_catalog.unnest($3)) u (number, place),
  LATERAL (SELECT * FROM allwrite.row_change c WHERE c.request = $1 AND c.number = u.number OFFSET 0) c';

-- Returns the expression for the values of these columns in a jsonb object, as an array.
CREATE OR REPLACE FUNCTION allwrite.value_array(object text, names text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('(ARRAY[%s]::text[] COLLATE pg_catalog."C")', string_agg(format('%s->>%L::text', object, n.name), ', ' ORDER BY n.number))
    FROM unnest(names) WITH ORDINALITY n (name, number)
$$;

-- Returns a query for each change "c" with the place of its row, and the place of the row that has the primary key that it would write.
CREATE OR REPLACE FUNCTION allwrite.locate_by_key(target regclass, names text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format($sql$
    SELECT c.number, CASE WHEN c.action <> 'insert'::text THEN (SELECT o.ctid FROM ONLY %1$s o, (SELECT %2$s AS "row") p WHERE %4$s) END AS place,
           CASE WHEN c.wanted ?| %5$L::text[] THEN (SELECT o.ctid FROM ONLY %1$s o, (SELECT %3$s AS "row") p WHERE %4$s) END AS occupant
      FROM changes c$sql$, target, allwrite.value_array('c.key', names), allwrite.value_array('(c.key || c.wanted)', names),
    allwrite.past_condition(target, to_jsonb(names)), names)
$$;

-- Returns the same query for a table without a usable primary key. It compares these columns, and pairs each change with a different one of equal rows.
CREATE OR REPLACE FUNCTION allwrite.locate_by_values(target regclass, names text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format($sql$
    WITH sought AS (SELECT c.number, %2$s AS "row" FROM changes c WHERE c.action <> 'insert'::text)
    SELECT c.number, NULL::tid AS place, NULL::tid AS occupant FROM changes c WHERE c.action = 'insert'::text
    UNION ALL SELECT pair.*, NULL FROM (
      SELECT pg_catalog.unnest(pg_catalog.array_agg(e.number) FILTER (WHERE e.number IS NOT NULL)) AS number,
             pg_catalog.unnest(pg_catalog.array_agg(e.place) FILTER (WHERE e.place IS NOT NULL)) AS place
        FROM (SELECT s.number, NULL::tid AS place, s."row" FROM sought s
              UNION ALL SELECT NULL, o.ctid, %3$s FROM ONLY %1$s o WHERE EXISTS (SELECT FROM sought) AND %3$s OPERATOR(pg_catalog.=) ANY (SELECT s."row" FROM sought s)) e
       GROUP BY e."row") pair WHERE pair.number IS NOT NULL$sql$, target, allwrite.value_array('c.key', names),
    (SELECT format('(ARRAY[%s]::text[] COLLATE pg_catalog."C")', string_agg(c.as_text, ', ' ORDER BY array_position(names, c.name))) FROM allwrite.row_columns(target) c WHERE c.name = ANY (names)))
$$;

-- Finds the rows of one table's changes, and compares their values. It writes and locks nothing.
CREATE OR REPLACE FUNCTION allwrite.match_table(request uuid, target regclass, numbers integer[]) RETURNS SETOF allwrite.row_match
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_nestloop = off SET jit = off @setExact@ AS $$
DECLARE
  stored text[] := ARRAY(SELECT c.name FROM allwrite.row_columns(target) c);
  assignable text[] := ARRAY(SELECT c.name FROM allwrite.row_columns(target) c WHERE c.assignable);
  has_key boolean := EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND i.indisprimary AND i.indimmediate AND NOT i.indisexclusion);
  key_names text[] := CASE WHEN has_key THEN ARRAY(SELECT k.name::text FROM allwrite.past_key(target) k) ELSE ARRAY(
    SELECT DISTINCT k.name FROM unnest(numbers) u (number),
      LATERAL (SELECT jsonb_object_keys(c.key) FROM allwrite.row_change c WHERE c.request = match_table.request AND c.number = u.number) k (name) WHERE k.name = ANY (stored)) END;
  differences text := (
    SELECT string_agg(format($sql$ || CASE WHEN c.expected ? %1$L::text AND %2$s IS DISTINCT FROM c.expected->>%1$L::text
                                           THEN pg_catalog.jsonb_build_object(%1$L::text, pg_catalog.left(%2$s, 1000)) ELSE '{}' END$sql$, c.name, c.as_text), '')
      FROM allwrite.row_columns(target) c WHERE c.assignable);
  statement text := format($sql$
    WITH changes AS MATERIALIZED (%1$s), compared AS MATERIALIZED (
      SELECT l.*, d.present, c.action = 'delete'::text OR l.occupant IS NOT NULL OR c.wanted ?| $6 AS vacates, coalesce(c.conflict, CASE
               WHEN (c.key || c.expected || c.wanted) - $4 <> '{}'::jsonb OR c.action = 'delete'::text AND NOT c.expected ?& $5 THEN 'the columns of the table have changed'
               WHEN c.action <> 'insert'::text AND l.place IS NULL THEN %5$L
               WHEN d.present <> '{}'::jsonb THEN 'the row has been changed' END) AS conflict
        FROM (%2$s) l JOIN changes c USING (number),
             LATERAL (SELECT (SELECT '{}'::jsonb %4$s FROM ONLY %3$s o WHERE o.ctid = l.place) AS present OFFSET 0) d)
    SELECT m.number, m.place, coalesce(m.conflict, CASE WHEN m.occupant IS NOT NULL AND freed.place IS NULL THEN 'another row has the same primary key' END), nullif(m.present, '{}'::jsonb)
      FROM compared m LEFT JOIN (SELECT DISTINCT f.place FROM compared f WHERE f.vacates AND f.conflict IS NULL) freed ON freed.place = m.occupant$sql$,
    allwrite.selected_changes(), CASE WHEN has_key THEN allwrite.locate_by_key(target, key_names) ELSE allwrite.locate_by_values(target, key_names) END,
    target, differences, CASE WHEN has_key THEN 'the row no longer exists' ELSE 'the row has been changed or deleted' END);
BEGIN
  PERFORM allwrite.use_journal_path(true);
  RETURN QUERY EXECUTE statement USING request, numbers, '{}'::tid[], stored, assignable, key_names;
END $$;

-- Adds conflicts to the state of a request's changes. A conflict extends to the other changes of its unit.
CREATE OR REPLACE FUNCTION allwrite.add_conflicts(request uuid, matches allwrite.row_match[], found allwrite.row_match[]) RETURNS allwrite.row_match[]
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_nestloop = off SET jit = off AS $$
  SELECT ARRAY(
    SELECT (m.number, m.place, coalesce(m.conflict, f.conflict, CASE WHEN bool_or(coalesce(m.conflict, f.conflict) IS NOT NULL) OVER (PARTITION BY c.unit)
                                                                     THEN 'the row has a conflict in another partition' END), m.present)::allwrite.row_match
      FROM unnest(matches) m JOIN allwrite.row_change c ON c.request = add_conflicts.request AND c.number = m.number
      LEFT JOIN (SELECT f.number, min(f.conflict) AS conflict FROM unnest(found) f GROUP BY f.number) f ON f.number = m.number)
$$;

-- Returns the state of each change of a request.
CREATE OR REPLACE FUNCTION allwrite.match_rows(request uuid) RETURNS allwrite.row_match[]
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  WITH tables AS (
    SELECT (SELECT r.oid FROM pg_class r WHERE r.oid = to_regclass(format('%I.%I', c.schema_name, c.table_name)) AND r.relkind = 'r') AS target, array_agg(c.number) AS numbers
      FROM allwrite.row_change c WHERE c.request = match_rows.request GROUP BY c.schema_name, c.table_name)
  SELECT allwrite.add_conflicts(request, ARRAY(
    SELECT m FROM (SELECT * FROM tables WHERE target IS NOT NULL OFFSET 0) t, allwrite.match_table(request, t.target, t.numbers) m
    UNION ALL SELECT (unnest(t.numbers), NULL, 'the table does not exist or has been partitioned', NULL)::allwrite.row_match FROM tables t WHERE t.target IS NULL), '{}')
$$;

-- Lists the columns that one UPDATE of many rows cannot always assign: those that a unique or exclusion index depends on, because values can move
-- between rows, identity columns and computed_columns(). A row in which one of them changes is deleted, and inserted
-- again after all deletes.
CREATE OR REPLACE FUNCTION allwrite.unique_columns(target regclass) RETURNS text[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH indexed AS (
    SELECT a.attnum, a.attgenerated FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid
     WHERE i.indrelid = target AND (i.indisunique OR i.indisexclusion) AND (a.attnum = ANY (i.indkey) OR EXISTS (
       SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid AND d.refobjid = i.indrelid AND d.refobjsubid = a.attnum)))
  SELECT ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped
                  AND (a.attidentity = 'a' OR EXISTS (SELECT FROM indexed i WHERE i.attnum = a.attnum OR i.attgenerated <> ''))
               UNION SELECT c.name FROM allwrite.computed_columns(target) c)
$$;

-- Returns the statement for one step of write_rows(), which records the rows in allwrite.written_row. names: the columns that the changes assign.
CREATE OR REPLACE FUNCTION allwrite.write_statement(target regclass, step text, names text[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  source text := allwrite.selected_changes(); command text; checks text;
  written text := CASE step WHEN 'reinsert' THEN 'p.whole' ELSE 'p.wanted' END;
BEGIN
  IF step IN ('delete', 'remove') THEN
    SELECT format('DELETE FROM ONLY %s o USING (%s) p WHERE o.ctid = p.place RETURNING p.number, NULL::tid, pg_catalog.jsonb_object(%L::text[], ARRAY[%s]::text[])',
                  target, source, coalesce(array_agg(c.name), '{}'), string_agg(c.as_text, ', ')) INTO command
      FROM allwrite.row_columns(target) c
     WHERE step = 'remove' OR c.name IN (SELECT a.attname::text FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey) WHERE i.indrelid = target AND i.indisunique);
  ELSIF step = 'update' THEN
    SELECT format('UPDATE ONLY %s o SET %s FROM (%s) p WHERE o.ctid = p.place RETURNING p.number, o.ctid, NULL::jsonb', target,
                  string_agg(format(CASE WHEN c.assignable
                    THEN '%1$I = CASE WHEN p.wanted ? %1$L::text THEN (p.wanted->>%1$L::text)::%2$s ELSE o.%1$I END'
                    ELSE '%I = DEFAULT' END, c.name, c.type), ', '), source) INTO command
      FROM allwrite.row_columns(target) c WHERE c.name = ANY (names);
  ELSE
    IF step = 'reinsert' THEN
      source := format('SELECT c.*, (SELECT w.old_row FROM allwrite.written_row w
                                      WHERE w.request = $1 AND w.relation = %L::oid AND w.number = c.number)
                                    || c.wanted AS whole
                          FROM (%s) c OFFSET 0', target::oid, source);
    END IF;
    -- Unlike INSERT, MERGE can return a column of its source.
    SELECT format('MERGE INTO ONLY %s o USING (%s) p ON false WHEN NOT MATCHED THEN INSERT %s RETURNING p.number, o.ctid, NULL::jsonb', target, source, coalesce(
                  '(' || string_agg(quote_ident(c.name), ', ') || ') OVERRIDING SYSTEM VALUE VALUES ('
                  || string_agg(format('(%s->>%L::text)::%s', written, c.name, c.type), ', ') || ')', 'DEFAULT VALUES'))
      INTO command FROM allwrite.row_columns(target) c WHERE c.assignable AND (step = 'reinsert' OR c.name = ANY (names));
  END IF;
  -- If a later transaction has changed another input, no value is recorded for the result, and this reports a conflict.
  SELECT string_agg(format(', CASE WHEN %s THEN allwrite.require_value(%L::oid, %L, o.%3$I, %s) END',
           CASE step WHEN 'update' THEN 'true' ELSE format('%s ? %L::text', written, c.name) END,
           target::oid, c.name,
           CASE step WHEN 'update' THEN format('old.%I', c.name)
                     ELSE format('(%s->>%L::text)::%s', written, c.name, c.type) END), '') INTO checks
    FROM allwrite.computed_columns(target) c WHERE step NOT IN ('delete', 'remove');
  RETURN format('WITH w (number, place, old_row) AS (%s%s)
                 INSERT INTO allwrite.written_row (request, relation, number, place, old_row)
                 SELECT $1, %L::oid, w.number, w.place, w.old_row FROM w',
                command, checks, target::oid);
END $$;

-- Runs a statement for these changes. If PostgreSQL rejects it, bisects them, and returns at most conflicts_max of those that fail.
CREATE OR REPLACE FUNCTION allwrite.write_or_bisect(statement text, request uuid, numbers integer[], places tid[], conflicts_max integer) RETURNS allwrite.row_match[]
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE half integer := cardinality(numbers) / 2; written bigint; failed allwrite.row_match[];
BEGIN
  IF conflicts_max <= 0 THEN RETURN '{}'; END IF;
  BEGIN
    PERFORM allwrite.use_journal_path(true);
    EXECUTE statement USING request, numbers, places;
    GET DIAGNOSTICS written = ROW_COUNT;
    PERFORM allwrite.use_journal_path(false);
    IF written <> cardinality(numbers) THEN RAISE EXCEPTION 'rows changed while their table was locked' USING ERRCODE = 'XX000'; END IF;
    RETURN '{}';
  EXCEPTION WHEN integrity_constraint_violation OR data_exception THEN
    IF half = 0 THEN RETURN ARRAY[(numbers[1], NULL, SQLERRM, NULL)::allwrite.row_match]; END IF;
  END;
  failed := allwrite.write_or_bisect(statement, request, numbers[:half], places[:half], conflicts_max);
  RETURN failed || allwrite.write_or_bisect(statement, request, numbers[half + 1:], places[half + 1:], conflicts_max - cardinality(failed));
END $$;

-- The same for a DELETE, which prints the values of its rows.
CREATE OR REPLACE FUNCTION allwrite.delete_or_bisect(
  statement text, request uuid, numbers integer[], places tid[], conflicts_max integer) RETURNS allwrite.row_match[]
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp @setExact@ AS $$
  SELECT allwrite.write_or_bisect(statement, request, numbers, places, conflicts_max)
$$;
REVOKE ALL ON FUNCTION allwrite.delete_or_bisect FROM PUBLIC;

-- Writes the changes that have no conflict, and returns at most conflicts_max of those that violate a constraint.
CREATE OR REPLACE FUNCTION allwrite.write_rows(request uuid, matches allwrite.row_match[], conflicts_max integer) RETURNS allwrite.row_match[]
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET session_replication_role = replica SET jit = off @setParsing@ AS $$
DECLARE
  steps CONSTANT text[] := '{delete, remove, update, reinsert, insert}';
  part record; statement text; remaining integer; failed allwrite.row_match[] := '{}';
BEGIN
  FOR part IN
    WITH tables AS MATERIALIZED (
      SELECT format('%I.%I', c.schema_name, c.table_name)::regclass AS target, array_agg(m.number) AS numbers, array_agg(m.place) AS places
        FROM unnest(matches) m, LATERAL (SELECT * FROM allwrite.row_change c WHERE c.request = write_rows.request AND c.number = m.number OFFSET 0) c
       WHERE m.conflict IS NULL GROUP BY c.schema_name, c.table_name)
    SELECT t.target, s.* FROM tables t, allwrite.unique_columns(t.target) AS k (names), LATERAL (
      SELECT s.step, array_agg(u.number ORDER BY u.number) AS numbers, array_agg(u.place ORDER BY u.number) AS places
        FROM unnest(t.numbers, t.places) u (number, place),
             LATERAL (SELECT * FROM allwrite.row_change c WHERE c.request = write_rows.request AND c.number = u.number OFFSET 0) c,
             unnest(CASE WHEN c.action = 'update' AND c.wanted ?| k.names THEN '{remove, reinsert}' ELSE ARRAY[c.action] END) s (step)
       GROUP BY s.step) s
     ORDER BY t.target, array_position(steps, s.step)
  LOOP
    statement := allwrite.write_statement(part.target, part.step, ARRAY(
        SELECT DISTINCT k.name FROM unnest(part.numbers) u (number),
          LATERAL (SELECT jsonb_object_keys(c.wanted) FROM allwrite.row_change c WHERE c.request = write_rows.request AND c.number = u.number) k (name) WHERE part.step IN ('update', 'insert')));
    remaining := conflicts_max - cardinality(failed);
    failed := failed || CASE WHEN part.step IN ('delete', 'remove')
      THEN allwrite.delete_or_bisect(statement, request, part.numbers, part.places, remaining)
      ELSE allwrite.write_or_bisect(statement, request, part.numbers, part.places, remaining) END;
  END LOOP;
  RETURN failed;
END $$;

-- Describes each conflict in one line.
CREATE OR REPLACE FUNCTION allwrite.describe_conflicts(request uuid, matches allwrite.row_match[]) RETURNS SETOF text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT concat((SELECT format('cannot %s row %s of table %I.%I: ', c.action, left(CASE WHEN c.key = '{}' THEN c.wanted ELSE c.key END::text, 200), c.schema_name, c.table_name)
                   FROM allwrite.row_change c WHERE c.request = describe_conflicts.request AND c.number = m.number),
                m.conflict, ', and now has ' || left(m.present::text, 200))
    FROM unnest(matches) m WHERE m.conflict IS NOT NULL ORDER BY m.number
$$;

REVOKE ALL ON FUNCTION allwrite.selected_changes, allwrite.value_array, allwrite.locate_by_key, allwrite.locate_by_values, allwrite.match_table,
  allwrite.add_conflicts, allwrite.match_rows, allwrite.unique_columns, allwrite.write_statement, allwrite.write_or_bisect, allwrite.write_rows, allwrite.describe_conflicts FROM PUBLIC;
