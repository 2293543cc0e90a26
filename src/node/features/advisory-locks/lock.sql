/**
 * Template for the functions that acquire an advisory lock, or try to. PL/pgSQL evaluates an assignment without SPI,
 * unlike PERFORM.
 */

CREATE OR REPLACE FUNCTION pg_catalog.@name@(@args@) RETURNS @type@
LANGUAGE plpgsql VOLATILE STRICT PARALLEL RESTRICTED SECURITY DEFINER @settings@ AS $$
DECLARE
  guard pg_catalog.int8;
  granted boolean;
  taken boolean;
  reported boolean;
BEGIN
  LOOP
    taken := false;
    guard := pg_catalog.uuid_hash_extended(pg_catalog.gen_random_uuid(), 0);
    granted := allwrite.request_lock(@asked@, @shared@, @tries@, @sessionLevel@, guard);
    IF NOT granted THEN
      IF @tries@ THEN RETURN @result@; END IF;
      RAISE EXCEPTION 'deadlock detected' USING ERRCODE = '40P01',
        DETAIL = 'Sessions on different nodes are waiting for each other''s advisory locks.';
    END IF;
    IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, NULL); END IF;
    -- The block's rollback releases a transaction-level lock that the session may not use.
    BEGIN
      taken := allwrite.raw_@name@(@passed@) @success@;
      IF granted AND taken THEN reported := allwrite.confirm_lock(@asked@, @shared@, @sessionLevel@, guard); END IF;
      EXIT;
    EXCEPTION WHEN SQLSTATE 'AW003' OR query_canceled THEN
      IF @sessionLevel@ AND taken THEN
        taken := allwrite.raw_pg_advisory_unlock@mode@(@passed@);
        reported := allwrite.lock_taken(@asked@, @shared@, 0);
      END IF;
      IF SQLSTATE OPERATOR(pg_catalog.<>) 'AW003' THEN RAISE; END IF;
    END;
  END LOOP;
  IF @sessionLevel@ THEN reported := allwrite.lock_taken(@asked@, @shared@, taken::integer); END IF;
  IF granted OR NOT @sessionLevel@ THEN reported := allwrite.lock_held(taken AND NOT @sessionLevel@); END IF;
  RETURN @result@;
END $$;
