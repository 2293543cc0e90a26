/** Template for the two forms of pg_logical_emit_message(). */

CREATE OR REPLACE FUNCTION pg_catalog.pg_logical_emit_message(transactional boolean, prefix text, message @type@, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF transactional THEN PERFORM allwrite.replicate_message(prefix, @bytes@); END IF;
  RETURN allwrite.raw_pg_logical_emit_message(transactional, prefix, message, flush);
END $$;
