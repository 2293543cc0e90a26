/**
 * The SQL side of undo (ADR 90). The agent stages the conditional writes that reverse the transactions (reversal.ts), and the session executes them
 * (conditional-writes.sql) in an ordinary transaction. Only superusers may call these functions.
 */

-- Searches the backtrack window. since and until are inclusive, and take the same forms as the target of a backtrack. "tables" has one object for each
-- table, with its counts. sort is newest, oldest or largest.
CREATE OR REPLACE FUNCTION allwrite.find_transactions(
  since text DEFAULT NULL, until text DEFAULT NULL, only_table regclass DEFAULT NULL, only_role text DEFAULT NULL, only_kind text DEFAULT NULL,
  sort text DEFAULT 'newest', max_count integer DEFAULT 200)
RETURNS TABLE (id text, "position" bigint, "time" timestamptz, node text, role text, kinds text[], inserted bigint, updated bigint, deleted bigint, tables jsonb, ddl text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE answer jsonb;
BEGIN
  IF only_kind NOT IN ('insert', 'update', 'delete', 'truncate', 'ddl', 'large object') THEN
    RAISE EXCEPTION 'invalid kind "%"', only_kind USING ERRCODE = '22023', HINT = 'Use insert, update, delete, truncate, ddl or "large object".';
  ELSIF (sort IN ('newest', 'oldest', 'largest')) IS NOT TRUE THEN
    RAISE EXCEPTION 'invalid sort order "%"', sort USING ERRCODE = '22023', HINT = 'Use newest, oldest or largest.';
  ELSIF (max_count BETWEEN 1 AND 100000) IS NOT TRUE THEN
    RAISE EXCEPTION 'the number of transactions to list must be between 1 and 100000' USING ERRCODE = '22023';
  END IF;
  answer := allwrite.ask_past(jsonb_build_object('do', 'transactions', 'tables', allwrite.past_tables(only_table), 'filter', jsonb_build_object(
    'since', CASE WHEN since IS NOT NULL THEN allwrite.past_target(since) END, 'until', CASE WHEN until IS NOT NULL THEN allwrite.past_target(until) END,
    'role', only_role, 'kind', only_kind, 'sort', sort, 'limit', max_count)));
  RETURN QUERY SELECT r.id, r."position", to_timestamp(r.ms / 1000), r.node, r.role, r.kinds, s.*, r.ddl
    FROM jsonb_to_recordset(answer->'rows') AS r (id text, "position" bigint, ms double precision, node text, role text, kinds text[], tables jsonb, ddl text), LATERAL (
      SELECT coalesce(sum((t->'inserted')::bigint), 0)::bigint, coalesce(sum((t->'updated')::bigint), 0)::bigint, coalesce(sum((t->'deleted')::bigint), 0)::bigint,
             coalesce(jsonb_agg(t - '{schema, table}'::text[] || jsonb_build_object('table_name', format('%I.%I', t->>'schema', t->>'table'))), '[]')
        FROM jsonb_array_elements(r.tables) t) s;
END $$;

-- Checks the DDL and the row changes after the plan's position. Returns the plan with a new position, and with the conflicts so far (later-changes.ts).
CREATE OR REPLACE FUNCTION allwrite.check_undo(plan jsonb, options jsonb) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT plan || jsonb_build_object('after', answer->'after', 'conflicts', coalesce(plan->'conflicts', '{}') || (answer->'conflicts'))
    FROM allwrite.ask_past(options || jsonb_build_object('do', 'check', 'tables', plan->'tables', 'after', plan->'after', 'transactions', plan->'transactions')) answer
$$;

-- Returns the state of each write of a plan.
CREATE OR REPLACE FUNCTION allwrite.match_undo(plan jsonb) RETURNS allwrite.row_match[]
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.add_conflicts((plan->>'request')::uuid, allwrite.match_rows((plan->>'request')::uuid), ARRAY(
    SELECT (n::integer, NULL, format('the row was written again at position %s', c.key), NULL)::allwrite.row_match
      FROM jsonb_each(plan->'conflicts') c, jsonb_array_elements(c.value) n))
$$;

-- Stages the writes that reverse a list of transactions. Returns the request and the tables, as a checked plan.
CREATE OR REPLACE FUNCTION allwrite.plan_undo(transactions text, only_table regclass) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE words text[] := array_remove(regexp_split_to_array(coalesce(transactions, ''), '[\s,]+'), ''); word text; ids jsonb;
BEGIN
  IF cardinality(words) = 0 THEN RAISE EXCEPTION 'no transaction was specified' USING ERRCODE = '22023'; END IF;
  FOREACH word IN ARRAY words LOOP
    CONTINUE WHEN word ~ '^[0-9]{1,15}(:[0-9]{1,6})?$';
    RAISE EXCEPTION 'invalid transaction "%"', word USING ERRCODE = '22023', HINT = 'Use an ID from the list of transactions, such as 4711 or 4711:2.';
  END LOOP;
  ids := jsonb_build_object('transactions',
    (SELECT jsonb_agg(jsonb_build_object('position', split_part(w, ':', 1)::bigint, 'index', nullif(split_part(w, ':', 2), '')::integer)) FROM unnest(words) w));
  RETURN allwrite.check_undo(ids || allwrite.ask_past(ids || jsonb_build_object('do', 'reverse', 'tables', allwrite.tables_to_restore(only_table))), '{}');
END $$;

-- Sums up the changes for each table. "rows" has the first max_rows of them, beginning with the conflicts.
CREATE OR REPLACE FUNCTION allwrite.report_undo(request uuid, matches allwrite.row_match[], max_rows integer)
RETURNS TABLE (table_name text, inserted bigint, updated bigint, deleted bigint, conflicts bigint, "rows" jsonb)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_nestloop = off SET jit = off AS $$
  SELECT r.name, count(*) FILTER (WHERE r.conflict IS NULL AND r.action = 'insert'), count(*) FILTER (WHERE r.conflict IS NULL AND r.action = 'update'),
         count(*) FILTER (WHERE r.conflict IS NULL AND r.action = 'delete'), count(r.conflict),
         coalesce(jsonb_agg((SELECT jsonb_build_object('action', r.action, 'key', c.key, 'expected', c.expected, 'restored', c.wanted, 'conflict', r.conflict, 'current', r.present)
                               FROM allwrite.row_change c WHERE c.request = report_undo.request AND c.number = r.number) ORDER BY r.rank) FILTER (WHERE r.rank <= max_rows), '[]')
    FROM (SELECT m.*, c.action, format('%I.%I', c.schema_name, c.table_name) AS name, row_number() OVER (PARTITION BY c.schema_name, c.table_name ORDER BY m.conflict IS NULL, m.number) AS rank
            FROM unnest(matches) m JOIN allwrite.row_change c ON c.request = report_undo.request AND c.number = m.number) r
   GROUP BY r.name ORDER BY r.name
$$;

-- Shows what undo() would do now. It writes and locks nothing, so of the constraints it checks only primary keys.
CREATE OR REPLACE FUNCTION allwrite.undo_preview(transactions text, only_table regclass DEFAULT NULL, max_rows integer DEFAULT 100)
RETURNS TABLE (table_name text, inserted bigint, updated bigint, deleted bigint, conflicts bigint, "rows" jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_custom_plan AS $$
DECLARE plan jsonb := allwrite.plan_undo(transactions, only_table);
BEGIN
  RETURN QUERY SELECT * FROM allwrite.report_undo((plan->>'request')::uuid, allwrite.match_undo(plan), max_rows);
END $$;

-- Reverses transactions and keeps all other work. A skipped row can make others violate a constraint, so the writes are repeated until none does.
CREATE OR REPLACE FUNCTION allwrite.undo(transactions text, only_table regclass DEFAULT NULL, skip_conflicts boolean DEFAULT false, max_rows integer DEFAULT 100)
RETURNS TABLE (table_name text, inserted bigint, updated bigint, deleted bigint, conflicts bigint, "rows" jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_custom_plan AS $$
DECLARE
  -- Each violation costs several subtransactions, while the tables are locked.
  attempts_max CONSTANT integer := 20; violations_max CONSTANT integer := CASE WHEN skip_conflicts THEN 1000 ELSE 10 END;
  fresh boolean := allwrite.is_fresh_transaction(); plan jsonb := allwrite.plan_undo(transactions, only_table); mine uuid := plan->>'request';
  matches allwrite.row_match[]; failed allwrite.row_match[];
BEGIN
  PERFORM allwrite.lock_for_past(plan->'tables');
  plan := allwrite.check_undo(plan, jsonb_build_object('fresh', fresh));
  matches := allwrite.match_undo(plan);
  FOR attempt IN 1 .. attempts_max LOOP
    IF skip_conflicts IS NOT TRUE AND EXISTS (SELECT FROM unnest(matches) m WHERE m.conflict IS NOT NULL) THEN
      RAISE EXCEPTION 'cannot undo, because rows conflict with other transactions' USING ERRCODE = '55000',
        DETAIL = array_to_string(ARRAY(SELECT allwrite.describe_conflicts(mine, ARRAY(SELECT m FROM unnest(matches) m WHERE m.conflict IS NOT NULL ORDER BY m.number LIMIT 10))), E'\n'),
        HINT = 'Nothing was changed. Select the later transactions too, or skip these rows with --skip-conflicts (in SQL, skip_conflicts => true).';
    END IF;
    BEGIN
      failed := allwrite.write_rows(mine, matches, violations_max);
      IF cardinality(failed) = 0 THEN failed := ARRAY(SELECT allwrite.check_written_rows(mine, '{}')); END IF;
      IF cardinality(failed) > 0 THEN RAISE triggered_action_exception; END IF;
    EXCEPTION WHEN triggered_action_exception THEN
      IF (cardinality(failed) > 0) IS NOT TRUE THEN RAISE; END IF;
      matches := allwrite.add_conflicts(mine, matches, failed);
      failed := NULL;
      CONTINUE;
    END;
    -- The notification marks the transaction in the journal (transactions.ts).
    PERFORM pg_notify('allwrite_undo', '');
    RETURN QUERY SELECT * FROM allwrite.report_undo(mine, matches, max_rows);
    RETURN;
  END LOOP;
  RAISE EXCEPTION 'cannot undo, because too many rows violate constraints' USING ERRCODE = '54000', HINT = 'Nothing was changed. Undo the later transactions too.';
END $$;

REVOKE ALL ON FUNCTION allwrite.find_transactions, allwrite.check_undo, allwrite.match_undo, allwrite.plan_undo, allwrite.report_undo, allwrite.undo_preview, allwrite.undo FROM PUBLIC;
