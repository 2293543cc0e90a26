/** Template for the functions that return the current LSN. Clients compare it with the LSNs of their slots. */

CREATE OR REPLACE FUNCTION pg_catalog.pg_current_wal@kind@_lsn() RETURNS pg_lsn
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN coalesce(allwrite.cluster_lsn(), allwrite.raw_pg_current_wal@kind@_lsn());
END $$;
