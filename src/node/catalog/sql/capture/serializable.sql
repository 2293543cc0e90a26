/**
 * Asks the server whether a committed SERIALIZABLE transaction has changed something that this one has read (ADR 89).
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
