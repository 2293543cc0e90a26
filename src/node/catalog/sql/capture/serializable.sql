/**
 * Asks the server whether a committed SERIALIZABLE transaction has changed something that this one has read (ADR 95).
 *
 * PostgreSQL tracks that dependency, but acts on it only if a third transaction depends on this one in turn. The agent supplies
 * that third transaction: it reads this table, to which the function then writes.
 */

CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.read_probe ();
REVOKE ALL ON allwrite.read_probe FROM PUBLIC;

-- Returns false if there is such a change, or after any other error. Any user may call it, because it leaves no row.
-- The subtransaction must commit: an aborted ID makes later SERIALIZABLE snapshots read a table that their peers write (features/transaction-ids).
CREATE OR REPLACE FUNCTION allwrite.has_current_reads() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_tidscan = on AS $$
DECLARE place tid;
BEGIN
  INSERT INTO allwrite.read_probe DEFAULT VALUES RETURNING ctid INTO place;
  DELETE FROM allwrite.read_probe p WHERE p.ctid = place;
  RETURN true;
EXCEPTION WHEN OTHERS THEN
  RETURN false;
END $$;

-- Makes the server's verdict final for a transaction that cannot be prepared. Only a reader of its changes could still make it
-- fail, so this locks the tables that it has written. Returns false if one of them is in use, or if the server has already
-- chosen the transaction to fail: any write then raises the error.
-- only_if_temporary: returns false at once unless the session has a temporary schema.
CREATE OR REPLACE FUNCTION allwrite.exclude_readers(secret text, only_if_temporary text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE written text;
BEGIN
  PERFORM allwrite.assert_agent(secret);
  IF only_if_temporary::boolean AND pg_my_temp_schema() = 0 THEN RETURN false; END IF;
  -- A table may be newer than the snapshot, so this uses the catalog cache instead of pg_class.
  SELECT string_agg(DISTINCT 'ONLY ' || o.identity, ', ') INTO written
    FROM (SELECT l.relation FROM pg_lock_status() l
           WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation'
             AND l.mode IN ('RowExclusiveLock', 'ExclusiveLock') OFFSET 0) l,
         pg_identify_object('pg_class'::regclass, l.relation, 0) o
   WHERE o.type IN ('table', 'materialized view') AND o.schema NOT IN ('allwrite', 'pg_catalog');
  BEGIN
    IF written IS NOT NULL THEN EXECUTE format('LOCK TABLE %s NOWAIT', written); END IF;
  EXCEPTION WHEN lock_not_available OR wrong_object_type THEN
    RETURN false;
  END;
  RETURN allwrite.has_current_reads();
END $$;
