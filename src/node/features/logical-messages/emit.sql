/** Template for the two forms of pg_logical_emit_message(). */

CREATE OR REPLACE FUNCTION pg_catalog.pg_logical_emit_message(transactional boolean, prefix text, message @type@, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE cluster_lsn pg_lsn; local_lsn pg_lsn;
BEGIN
  IF transactional THEN
    PERFORM allwrite.replicate_message(prefix, @bytes@);
    -- A cluster slot reaches this LSN only with a later commit.
    cluster_lsn := allwrite.cluster_lsn() + 1;
  ELSE
    cluster_lsn := allwrite.stream_message(prefix, @bytes@);
  END IF;
  local_lsn := allwrite.raw_pg_logical_emit_message(transactional, prefix, message, flush);
  RETURN coalesce(cluster_lsn, local_lsn);
END $$;
