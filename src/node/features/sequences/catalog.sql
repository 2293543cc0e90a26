/** The catalog `pg_sequence` gets another name, and a view its own (views.sql): before everything that names either. */

DO $move$
BEGIN
  SET LOCAL allow_system_table_mods = on;
  -- A catalog has an OID below 10000; the view, which may stand there already, has not.
  IF to_regclass('pg_catalog.pg_sequence')::oid < 10000 THEN ALTER TABLE pg_catalog.pg_sequence RENAME TO pg_sequence_here; END IF;
  IF to_regclass('pg_catalog.pg_sequence') IS NULL THEN CREATE VIEW pg_catalog.pg_sequence AS SELECT * FROM pg_catalog.pg_sequence_here; END IF;
END $move$;
