/** Template for the advisory lock functions that wait for the lock. */

CREATE OR REPLACE FUNCTION pg_catalog.@name@(@args@) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT PARALLEL RESTRICTED SECURITY DEFINER AS $$
DECLARE
  granted boolean := allwrite.ask_for_lock(@asked@, @shared@, false);
  taken boolean;
  reported boolean;
BEGIN
  IF NOT granted THEN RAISE EXCEPTION 'deadlock detected' USING ERRCODE = '40P01',
    DETAIL = 'Sessions on different nodes are waiting for each other''s advisory locks.'; END IF;
  -- PL/pgSQL evaluates an assignment without SPI, unlike PERFORM.
  IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, NULL); END IF;
  taken := allwrite.raw_@name@(@passed@) IS NULL;
  IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, 1); END IF;
  IF granted OR NOT @sessionLevel@ THEN reported := allwrite.lock_held(NOT @sessionLevel@); END IF;
END $$;
