/**
 * Our functions write names with quotes only where they need them, whatever the session's quote_all_identifiers says. Such a name is a key: of a sequence's row, which
 * every node has to find; and the agent knows its own functions by how a CONTEXT names them.
 *
 * It holds for every function that has our search_path. The others work with the session's settings on purpose. Runs behind all that makes functions.
 */

DO $$
DECLARE ours regprocedure;
BEGIN
  FOR ours IN SELECT oid FROM pg_proc
               WHERE pronamespace IN ('allwrite'::regnamespace, 'pg_catalog'::regnamespace) AND proowner = 'allwrite'::regrole
                 AND 'search_path=pg_catalog, pg_temp' = ANY (proconfig) LOOP
    EXECUTE format('ALTER ROUTINE %s SET quote_all_identifiers = off', ours);
  END LOOP;
END $$;
