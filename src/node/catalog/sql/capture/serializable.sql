/**
 * Asks the server whether a committed SERIALIZABLE transaction has changed something that this one has read (ADR 89).
 *
 * PostgreSQL tracks that dependency, but acts on it only if a third transaction depends on this one in turn. The agent supplies
 * that third transaction: it reads this table, to which the function then writes.
 */

CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.read_probe ();
REVOKE ALL ON allwrite.read_probe FROM PUBLIC;

-- Returns false if there is such a change, or after any other error. Any user may call it, because it leaves no row.
CREATE OR REPLACE FUNCTION allwrite.has_current_reads() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  INSERT INTO allwrite.read_probe DEFAULT VALUES;
  RAISE no_data_found;
EXCEPTION WHEN OTHERS THEN
  RETURN SQLSTATE = 'P0002';
END $$;
