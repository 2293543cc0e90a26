/**
 * Replicates the rows that an extension's script writes to its own tables, such as PostGIS's table of coordinate
 * systems. Each node runs the script itself and may store different values. The tables are therefore emptied after the
 * script and filled with the origin node's rows. The decoded row changes are not replicated (capture/writeset.ts), because
 * they precede the command that creates their table.
 */

-- Runs after CREATE EXTENSION and ALTER EXTENSION. path is the session's search_path, as for the rows of a rewritten
-- table.
CREATE OR REPLACE FUNCTION allwrite.journal_extension_rows(path text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE filled record;
BEGIN
  FOR filled IN SELECT c.oid, c.relname, n.nspname FROM pg_depend d JOIN pg_class c ON c.oid = d.objid JOIN pg_namespace n ON n.oid = c.relnamespace
                 WHERE d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e'
                   AND c.relkind = 'r' AND c.relpersistence = 'p' AND n.nspname <> 'allwrite' AND allwrite.changes_of(c.oid) > 0 LOOP
    PERFORM allwrite.journal(format('SELECT allwrite.empty_table(%L)', format('%I.%I', filled.nspname, filled.relname)), 'allwrite', '{"search_path": "pg_catalog"}',
                             ARRAY[concat(filled.nspname, '.', filled.relname)], 'value', '{}', jsonb_build_object('replaces', filled.oid::bigint));
    PERFORM allwrite.journal_rows(filled.oid, path);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_extension_rows(text) FROM PUBLIC;
