/**
 * Detects custom settings (`app.tenant`), which PostgreSQL lists in no view (ADR 28).
 *
 * RESET ALL saves the old value of every setting that the session has set, custom ones included, so that a rollback can restore it. Each saved value is
 * one allocation in TopTransactionContext, made once per setting and subtransaction (guc.c, push_old_value). So if the known settings are reset first
 * and RESET ALL still allocates, the session has another one. The subtransaction is then rolled back.
 *
 * These functions have no SET clause, which would be one of the settings: names and operators are qualified instead.
 * This file runs after all files whose functions call set_config().
 */

-- The settings in which our own functions keep their bookkeeping, the one that the pool sets, and the one in their SET clauses.
DO $$
BEGIN
  EXECUTE format('CREATE OR REPLACE FUNCTION allwrite.internal_settings() RETURNS text[] LANGUAGE sql IMMUTABLE RETURN %L::text[]', ARRAY(
    SELECT DISTINCT m[1] FROM pg_proc p, regexp_matches(p.prosrc, 'set_config\(''(allwrite\.\w+)''', 'g') m
     WHERE p.pronamespace IN ('allwrite'::regnamespace, 'pg_catalog'::regnamespace) AND p.proowner = 'allwrite'::regrole
    UNION VALUES ('allwrite.sequence_values'), ('allwrite.exact_output') ORDER BY 1));
END $$;

-- Returns the bytes in use in TopTransactionContext. They include the active snapshots, whose size depends on the number
-- of running transactions. This function is STABLE so that it takes no snapshot of its own.
CREATE OR REPLACE FUNCTION allwrite.transaction_bytes() RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
  -- The context is among the first of thousands of rows.
  RETURN (SELECT m.used_bytes FROM pg_catalog.pg_get_backend_memory_contexts() m
           WHERE m.name OPERATOR(pg_catalog.=) 'TopTransactionContext' LIMIT 1);
END $$;

-- Runs RESET ALL inside an expression, and returns its argument.
CREATE OR REPLACE FUNCTION allwrite.then_reset_all(result bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE AS $$
BEGIN
  RESET ALL;
  RETURN result;
END $$;
REVOKE ALL ON FUNCTION allwrite.transaction_bytes(), allwrite.then_reset_all(bigint) FROM PUBLIC;

-- Returns true if the session has set a setting that is not named in `known`. Changes nothing.
CREATE OR REPLACE FUNCTION allwrite.has_other_settings(known text[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER AS $$
DECLARE
  -- A saved value takes 136 bytes. A new memory block, which anything can cause, adds a header of 40.
  saved_bytes_min CONSTANT pg_catalog.int8 := 64;
  used pg_catalog.int8[];
  setting pg_catalog.text;
BEGIN
  BEGIN
    FOREACH setting IN ARRAY pg_catalog.array_append(pg_catalog.array_cat(known, allwrite.internal_settings()), 'default_transaction_read_only') LOOP
      -- A name that does not exist would be created. The flags are NULL for such a name.
      IF pg_catalog.array_position(pg_catalog.pg_settings_get_flags(setting), 'NO_RESET_ALL') IS NULL AND pg_catalog.pg_settings_get_flags(setting) IS NOT NULL THEN
        setting := pg_catalog.set_config(setting, NULL, true);
      END IF;
    END LOOP;
    -- One statement takes both measurements, so that both include the same snapshot.
    used := ARRAY[allwrite.then_reset_all(allwrite.transaction_bytes()), allwrite.transaction_bytes()];
    RAISE SQLSTATE 'AW0RB';
  EXCEPTION WHEN SQLSTATE 'AW0RB' THEN
    RETURN (pg_catalog.abs(used[2] OPERATOR(pg_catalog.-) used[1]) OPERATOR(pg_catalog.<) saved_bytes_min) IS NOT TRUE;
  END;
END $$;

-- The method depends on PostgreSQL's memory accounting. A server on which it misses a setting must not serve.
DO $$
DECLARE
  listed text[] := ARRAY(SELECT s.name FROM pg_settings s WHERE s.source = 'session');
BEGIN
  PERFORM set_config('allwrite.self_test', 'on', true);
  IF NOT allwrite.has_other_settings(listed) THEN
    RAISE EXCEPTION 'cannot detect custom settings on this build of PostgreSQL' USING ERRCODE = '0A000',
      HINT = 'Use a PostgreSQL release that this version of Allwrite supports.';
  END IF;
END $$;

-- Returns the names of the custom settings that the session has set besides `known`, or no rows unless all of them are found. The candidates are `hints`
-- and the dotted names in users' functions. They are guesses: has_other_settings() decides.
CREATE OR REPLACE FUNCTION allwrite.find_settings(known text[], hints text[]) RETURNS SETOF text
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
  candidates pg_catalog.text[] := ARRAY(
    SELECT c.name FROM (
      SELECT pg_catalog.lower(h) FROM pg_catalog.unnest(hints) h
      UNION
      SELECT pg_catalog.lower(pg_catalog.replace(m[1], '"', ''))
        FROM pg_catalog.pg_proc f, pg_catalog.regexp_matches(coalesce(pg_catalog.pg_get_function_sqlbody(f.oid), f.prosrc),
               E'(?:''|\\mset\\s+(?:session\\s+)?)("?\\w+"?(?:\\."?\\w+"?)+)', 'gi') m
       WHERE f.oid OPERATOR(pg_catalog.>=) 16384 AND f.pronamespace OPERATOR(pg_catalog.<>) 'allwrite'::pg_catalog.regnamespace
         -- Printing a standard body locks the tables that it reads, so only bodies that call set_config() (OID 2078) are printed.
         AND (f.prosqlbody IS NULL OR pg_catalog.strpos(f.prosqlbody::pg_catalog.text, ':funcid 2078 ') OPERATOR(pg_catalog.>) 0)) c (name)
     WHERE 'NO_SHOW_ALL' OPERATOR(pg_catalog.=) ANY (pg_catalog.pg_settings_get_flags(c.name)));
BEGIN
  IF allwrite.has_other_settings(pg_catalog.array_cat(known, candidates)) THEN RETURN; END IF;
  RETURN QUERY SELECT c FROM pg_catalog.unnest(candidates) c
    WHERE allwrite.has_other_settings(pg_catalog.array_cat(known, pg_catalog.array_remove(candidates, c)));
END $$;
