/**
 * Views that show sequences to clients with their declared bounds.
 *
 * The bounds in the catalog `pg_sequence` are those of this node's lease (ADR 10), and \d, drivers and pg_dump would
 * mistake them for the user's. The catalog is therefore renamed to `pg_sequence_here` (catalog.sql). PostgreSQL itself
 * finds it by OID. A view with the declared bounds takes its name, and the three built-in views that read the catalog are
 * recreated on top of that view.
 */

SET LOCAL allow_system_table_mods = on;
CREATE OR REPLACE VIEW pg_catalog.pg_sequence AS
SELECT s.seqrelid, s.seqtypid, s.seqstart, s.seqincrement, coalesce(q.user_max, s.seqmax) AS seqmax,
       coalesce(q.user_min, s.seqmin) AS seqmin, s.seqcache, coalesce(q.cycle, s.seqcycle) AS seqcycle
  FROM pg_catalog.pg_sequence_here s
  LEFT JOIN (allwrite.range g JOIN allwrite.sequence q ON q.name = g.name) ON g.sequence = s.seqrelid AND NOT g.opened AND NOT g.pending;

-- Record the privileges as initial ones, as for a catalog, so that pg_dump omits them.
GRANT SELECT ON pg_catalog.pg_sequence TO PUBLIC;
DELETE FROM pg_catalog.pg_init_privs WHERE classoid = 'pg_class'::regclass AND objoid = 'pg_catalog.pg_sequence'::regclass;
INSERT INTO pg_catalog.pg_init_privs (objoid, classoid, objsubid, privtype, initprivs)
SELECT c.oid, 'pg_class'::regclass, 0, 'i', c.relacl FROM pg_catalog.pg_class c WHERE c.oid = 'pg_catalog.pg_sequence'::regclass;

CREATE OR REPLACE VIEW pg_catalog.pg_sequences AS
SELECT n.nspname AS schemaname, c.relname AS sequencename, pg_get_userbyid(c.relowner) AS sequenceowner, s.seqtypid::regtype AS data_type,
       s.seqstart AS start_value, s.seqmin AS min_value, s.seqmax AS max_value, s.seqincrement AS increment_by, s.seqcycle AS cycle,
       s.seqcache AS cache_size, pg_sequence_last_value(c.oid::regclass) AS last_value
  FROM pg_catalog.pg_sequence s JOIN pg_catalog.pg_class c ON c.oid = s.seqrelid
  LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
 WHERE NOT pg_is_other_temp_schema(n.oid) AND c.relkind = 'S';

CREATE OR REPLACE VIEW information_schema.sequences AS
SELECT current_database()::information_schema.sql_identifier AS sequence_catalog, nc.nspname::information_schema.sql_identifier AS sequence_schema,
       c.relname::information_schema.sql_identifier AS sequence_name, format_type(s.seqtypid, NULL)::information_schema.character_data AS data_type,
       information_schema._pg_numeric_precision(s.seqtypid, -1)::information_schema.cardinal_number AS numeric_precision,
       2::information_schema.cardinal_number AS numeric_precision_radix, 0::information_schema.cardinal_number AS numeric_scale,
       s.seqstart::information_schema.character_data AS start_value, s.seqmin::information_schema.character_data AS minimum_value,
       s.seqmax::information_schema.character_data AS maximum_value, s.seqincrement::information_schema.character_data AS increment,
       (CASE WHEN s.seqcycle THEN 'YES' ELSE 'NO' END)::information_schema.yes_or_no AS cycle_option
  FROM pg_catalog.pg_namespace nc, pg_catalog.pg_class c, pg_catalog.pg_sequence s
 WHERE c.relnamespace = nc.oid AND c.relkind = 'S'
   AND NOT EXISTS (SELECT 1 FROM pg_catalog.pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'i')
   AND NOT pg_is_other_temp_schema(nc.oid) AND c.oid = s.seqrelid
   AND (pg_has_role(c.relowner, 'USAGE') OR has_sequence_privilege(c.oid, 'SELECT, UPDATE, USAGE'));

DO $$ BEGIN
  EXECUTE 'CREATE OR REPLACE VIEW information_schema.columns AS ' || replace(pg_get_viewdef('information_schema.columns'), 'pg_sequence_here', 'pg_sequence');
END $$;
SET LOCAL allow_system_table_mods = off;
