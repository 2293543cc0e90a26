/**
 * Estimates how many rows a statement changes (prediction.ts).
 */

-- Estimates the rows of a table and its partitions or children from the size of their files, which is current even right
-- after a bulk load. analyzed: the planner has statistics for all their columns. It takes no lock that it would keep.
CREATE OR REPLACE FUNCTION allwrite.table_size(schema_name text, table_name text, OUT rows bigint, OUT analyzed boolean)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1ms' AS $$
DECLARE
  -- The assumed density of a table that has never been analyzed.
  rows_per_page CONSTANT integer := 150;
  one record; pages bigint;
BEGIN
  rows := 0; analyzed := true;
  FOR one IN
    WITH RECURSIVE family (oid) AS (
      SELECT to_regclass(format('%I.%I', schema_name, table_name))::oid UNION SELECT i.inhrelid FROM family f JOIN pg_inherits i ON i.inhparent = f.oid)
    SELECT c.oid, c.reltuples, c.relpages FROM family f JOIN pg_class c ON c.oid = f.oid WHERE c.relkind = 'r' LOOP
    BEGIN
      pages := pg_relation_size(one.oid) / current_setting('block_size')::integer;
    -- Usually the statement's own transaction has altered the table. Leave the decision to the planner.
    EXCEPTION WHEN lock_not_available THEN pages := 1e6;
    END;
    rows := rows + pages * CASE WHEN one.reltuples > 0 AND one.relpages > 0 THEN one.reltuples / one.relpages ELSE rows_per_page END;
    analyzed := analyzed AND NOT EXISTS (
      SELECT FROM pg_attribute a WHERE a.attrelid = one.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v'
         AND NOT EXISTS (SELECT FROM pg_statistic s WHERE s.starelid = a.attrelid AND s.staattnum = a.attnum));
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.table_size(text, text) FROM PUBLIC;

-- Returns whether the planner expects the statement to change at least rows_min rows. If the statistics are not trusted,
-- the estimate for a filter is a guess, and a sequential scan that is as expensive as reading that many rows counts too.
-- It runs in the client's transaction, with the client's privileges and search_path.
CREATE OR REPLACE FUNCTION allwrite.changes_many_rows(statement text, rows_min integer, trusted boolean) RETURNS boolean
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  plan pg_catalog.jsonb;
BEGIN
  BEGIN
    EXECUTE pg_catalog.concat('EXPLAIN (GENERIC_PLAN, FORMAT JSON) ', statement) INTO plan;
    -- Release the locks that planning took.
    RAISE SQLSTATE 'P0001';
  EXCEPTION
    -- The client has declared types for the parameters, which are not known here.
    WHEN indeterminate_datatype OR ambiguous_parameter OR ambiguous_function THEN RETURN true;
    WHEN lock_not_available OR deadlock_detected THEN RAISE;
    -- The statement itself reports any other error.
    WHEN OTHERS THEN NULL;
  END;
  RETURN plan IS NOT NULL AND pg_catalog.jsonb_path_exists(plan,
    'strict $.** ? (@."Node Type" == "ModifyTable" && @."Operation" != "Insert").Plans[*] ? (@."Parent Relationship" == "Outer")
       ? (@."Plan Rows" >= $rows || $guess == true && exists (@.** ? (@."Node Type" == "Seq Scan" && @."Total Cost" * 50 >= $rows)))',
    pg_catalog.jsonb_build_object('rows', rows_min, 'guess', NOT trusted), true);
END $$;
