/**
 * Template for the functions that return a slot's changes. For a node slot, they call node-poll.sql.
 *
 * The text of a change depends on the caller's search_path, so they have no SET clause. All names are qualified instead.
 */

CREATE OR REPLACE FUNCTION pg_catalog.pg_logical_slot_@name@_changes(slot_name name, upto_lsn pg_lsn,
  upto_nchanges integer, VARIADIC options text[] DEFAULT '{}', OUT lsn pg_lsn, OUT xid xid, OUT data @type@)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE COST 1000 ROWS 1000 SECURITY DEFINER AS $$
DECLARE
  page pg_catalog.json := allwrite.use_slot('@verb@', $1, pg_catalog.jsonb_build_object(
    'upto', $2, 'count', $3, 'options', $4, 'settings', allwrite.output_settings(), 'binary', @isBinary@));
BEGIN
  IF page IS NULL THEN
    RETURN QUERY SELECT * FROM allwrite.node_slot_@name@_changes($1, $2, $3, $4);
  ELSE
    RETURN QUERY SELECT c.lsn, c.xid, @data@ FROM allwrite.slot_changes(page) c;
    PERFORM allwrite.finish_slot_changes();
  END IF;
END $$;
