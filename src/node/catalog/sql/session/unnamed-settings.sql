/**
 * Counts the custom settings that are defined in a backend although the pool cannot name them (ADR 28). A setting stays
 * defined after its transaction has ended, and then reads as an empty string instead of NULL.
 *
 * SHOW ALL copies one pointer for every variable into its portal's memory context, including those that it does not
 * show (guc.c, get_guc_variables). An array of that size gets a block of its own, so the size of the context gives
 * their number.
 *
 * This file runs after all files whose functions use a setting of Allwrite.
 */

-- PostgreSQL recycles up to 100 small memory contexts, and discards them all when another is released (aset.c,
-- context_freelists). Each of these calls has such a context, so only new ones remain.
DO $$
BEGIN
  EXECUTE format('CREATE OR REPLACE FUNCTION allwrite.renew_contexts() RETURNS void LANGUAGE plpgsql VOLATILE AS %L',
    (SELECT format('BEGIN PERFORM %s; END', string_agg(format('pg_catalog.generate_series(%1$s, %1$s)', i), ', '))
      FROM generate_series(1, 110) i));
END $$;

-- Returns the number of the backend's variables plus a constant. A recycled context may put the array into an ordinary
-- block, whose size is a multiple of 1 kB. If that happens at every attempt, the result is too high, which is safe.
CREATE OR REPLACE FUNCTION allwrite.count_variables() RETURNS integer
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE shown refcursor := 'allwrite variables'; bytes integer;
BEGIN
  FOR attempt IN 1..10 LOOP
    OPEN shown FOR SHOW ALL;
    MOVE shown;
    -- The ordinary blocks have 1, 1, 2, 4 and then 8 kB each.
    SELECT m.total_bytes - 1024 * greatest(least(2 ^ (m.total_nblocks - 2), 8), 8 * (m.total_nblocks - 4)) INTO bytes
      FROM pg_get_backend_memory_contexts() m WHERE m.name = 'PortalContext' AND m.ident = shown::text LIMIT 1;
    CLOSE shown;
    EXIT WHEN bytes % 1024 <> 0;
    PERFORM allwrite.renew_contexts();
  END LOOP;
  RETURN bytes / 8;
END $$;

-- Returns the number of the hidden variables that are not in `known`, in a configuration file or among the defaults of
-- roles and databases, plus a constant.
CREATE OR REPLACE FUNCTION allwrite.count_other_variables(known text[]) RETURNS integer
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  names text[] := known || string_to_array(current_setting('allwrite.file_settings', true), ',') || ARRAY(
    SELECT f.name FROM pg_show_all_file_settings() f
    UNION ALL SELECT split_part(c, '=', 1) FROM pg_db_role_setting s, unnest(s.setconfig) c);
  shown integer := (SELECT count(*) FROM pg_show_all_settings());
BEGIN
  RETURN allwrite.count_variables() - shown
    - (SELECT count(DISTINCT lower(n COLLATE "C")) FROM unnest(names) n
        WHERE strpos(n, '.') > 0 AND 'NO_SHOW_ALL' = ANY (pg_settings_get_flags(n)));
END $$;
REVOKE ALL ON FUNCTION allwrite.count_other_variables(text[]) FROM PUBLIC;

-- The installing session has no other settings than Allwrite's own, so it gives the constant.
DO $$
DECLARE
  own text[] := ARRAY(
    SELECT m[1] FROM pg_proc p, regexp_matches(concat(p.prosrc, ' ', p.proconfig, pg_get_function_sqlbody(p.oid)),
      '(?:[''{,]|SET LOCAL )((?:allwrite|aws_lambda)\.\w+)(?:''| ?=)', 'g') m
     WHERE p.pronamespace IN ('allwrite'::regnamespace, 'pg_catalog'::regnamespace) AND p.proowner = 'allwrite'::regrole
       AND p.proname <> 'has_unnamed_settings'
    UNION SELECT unnest(allwrite.internal_settings()
      || '{allwrite.consistency,allwrite.reads,allwrite.routing,allwrite.self_test}') ORDER BY 1);
BEGIN
  EXECUTE format('CREATE OR REPLACE FUNCTION allwrite.has_unnamed_settings(known text[]) RETURNS boolean
    LANGUAGE sql VOLATILE SECURITY DEFINER
    RETURN allwrite.count_other_variables(known || %L::text[]) > %L::integer',
    own, allwrite.count_other_variables(own));
END $$;
