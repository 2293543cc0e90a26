/** Template for the advisory lock functions that do not wait and return whether they acquired the lock. */

CREATE OR REPLACE FUNCTION pg_catalog.@name@(@args@) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT PARALLEL RESTRICTED SECURITY DEFINER AS $$
DECLARE
  granted boolean := allwrite.ask_for_lock(@asked@, @shared@, true);
  taken boolean;
  reported boolean;
BEGIN
  IF NOT granted THEN RETURN false; END IF;
  IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, NULL); END IF;
  taken := allwrite.raw_@name@(@passed@);
  IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, taken::integer); END IF;
  IF granted OR NOT @sessionLevel@ THEN reported := allwrite.lock_held(taken AND NOT @sessionLevel@); END IF;
  RETURN taken;
END $$;
