/**
 * Reports the objects and tables that a command changes, for the certification keys of its record (ADR 8).
 */

DROP FUNCTION IF EXISTS allwrite.object_name(text[]);
-- Returns the name in an object's address as SQL, with its schema if it has one. For a column, constraint or trigger,
-- this is the name of its table or domain.
CREATE OR REPLACE FUNCTION allwrite.object_name(class oid, address text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE
    -- The address of a type, and of a domain's constraint, begins with a name that is already qualified.
    WHEN class = 'pg_type'::regclass OR class = 'pg_constraint'::regclass AND cardinality(address) = 2 THEN regexp_replace(address[1], '(\[\])+$', '')
    WHEN cardinality(address) = 1 THEN quote_ident(address[1])
    ELSE concat(quote_ident(address[1]), '.', quote_ident(address[2])) END
$$;

CREATE OR REPLACE FUNCTION allwrite.may_rename(tag text, statement text) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT tag LIKE 'ALTER %' AND (allwrite.mentions(statement, 'rename') OR allwrite.mentions(statement, 'schema'))
     AND statement ~* '\mrename\M|\mset\M.*\mschema\M'
$$;

-- Returns the relations that the running command has changed but does not report: the indexes and sequences that it
-- has created or moved with a table, and the table of an index or sequence that it has renamed.
CREATE OR REPLACE FUNCTION allwrite.unreported_names(tag text, statement text, relations oid[], reported oid[]) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE since bigint := allwrite.last_checkpoint(); owners oid[] := '{}';
BEGIN
  IF allwrite.may_rename(tag, statement) THEN
    owners := ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = ANY (reported)
                    UNION ALL SELECT d.refobjid FROM pg_depend d JOIN pg_sequence_here s ON s.seqrelid = d.objid
                     WHERE d.classid = 'pg_class'::regclass AND d.objid = ANY (reported) AND d.refclassid = 'pg_class'::regclass);
  END IF;
  RETURN ARRAY(
    SELECT concat(c.relnamespace::regnamespace, '.', quote_ident(c.relname)) FROM pg_class c
     WHERE c.oid = ANY (owners || relations || ARRAY(SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = ANY (relations))) AND c.relpersistence <> 't'
       AND (c.oid = ANY (owners) OR c.relkind IN ('i', 'I', 'S') AND allwrite.written_after(c.xmin, c.cmin, since)));
END $$;
REVOKE ALL ON FUNCTION allwrite.unreported_names(text, text, oid[], oid[]) FROM PUBLIC;

-- Returns the tables that store values of these types, also inside arrays, domains, ranges and rows.
CREATE OR REPLACE FUNCTION allwrite.tables_storing(types regtype[]) RETURNS oid[]
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  WITH RECURSIVE contained (part, whole) AS MATERIALIZED (
    SELECT CASE WHEN t.typbasetype <> 0 THEN t.typbasetype ELSE t.typelem END, t.oid FROM pg_type t
    UNION ALL SELECT r.rngsubtype, unnest(ARRAY[r.rngtypid, r.rngmultitypid]) FROM pg_range r
    UNION ALL SELECT a.atttypid, c.reltype FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid WHERE c.oid >= 16384 AND c.reltype <> 0 AND a.attnum > 0
  ), storing (type) AS (
    SELECT unnest(types)::oid UNION SELECT e.whole FROM storing s JOIN contained e ON e.part = s.type)
  SELECT ARRAY(SELECT c.oid FROM pg_class c WHERE c.reltype IN (SELECT type FROM storing) AND c.relkind IN ('r', 'p'))
$$;

-- Returns the tables whose replicated rows or certification keys contain an object's name: those of a schema, the table
-- of a unique index, and those that store an enum whose label changes.
CREATE OR REPLACE FUNCTION allwrite.tables_keyed_by(class regclass, object oid) RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE class
    WHEN 'pg_namespace'::regclass THEN ARRAY(SELECT c.oid FROM pg_class c WHERE c.relnamespace = object AND c.relkind IN ('r', 'p'))
    WHEN 'pg_class'::regclass THEN ARRAY(SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = object AND (i.indisunique OR i.indisexclusion))
    WHEN 'pg_enum'::regclass THEN allwrite.tables_storing(ARRAY[object::regtype]) END
$$;

-- Returns the object identifier types whose text can contain the name of an object of this catalog.
CREATE OR REPLACE FUNCTION allwrite.types_naming(class regclass) RETURNS regtype[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT array_agg(n.type::regtype) FROM (VALUES
    ('regclass', 'pg_class'), ('regtype', 'pg_type'), ('regprocedure', 'pg_type'), ('regoperator', 'pg_type'), ('regproc', 'pg_proc'),
    ('regprocedure', 'pg_proc'), ('regoper', 'pg_operator'), ('regoperator', 'pg_operator'), ('regcollation', 'pg_collation'),
    ('regconfig', 'pg_ts_config'), ('regdictionary', 'pg_ts_dict'), ('regnamespace', 'pg_namespace')) n (type, catalog)
   WHERE class IN (n.catalog::regclass, 'pg_namespace'::regclass)
$$;

-- Blocks the writers of the tables. Other nodes replay this call.
CREATE OR REPLACE FUNCTION allwrite.block_writers(tables regclass[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  EXECUTE format('LOCK TABLE %s IN EXCLUSIVE MODE', array_to_string(tables, ', '));
END $$;
REVOKE ALL ON FUNCTION allwrite.block_writers(regclass[]) FROM PUBLIC;

-- Runs after a command that may have renamed or moved an object. PostgreSQL refers to objects by OID, so it locks no
-- other table for that. Replicated rows and their keys contain names, so this function locks the affected tables on
-- every node. The writers of all other tables continue (catalog/ddl-scopes.ts).
CREATE OR REPLACE FUNCTION allwrite.lock_for_rename(statement text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- More locks might not fit into the server's lock table.
  tables_max CONSTANT integer := 1000;
  command record; class regclass; affected oid[] := '{}'; tables regclass[];
BEGIN
  FOR command IN SELECT * FROM pg_event_trigger_ddl_commands() c
                  WHERE NOT c.in_extension AND c.object_type !~ '^(table|view|materialized view|foreign table)' LOOP
    class := CASE WHEN command.classid = 'pg_type'::regclass AND statement ~* '\mvalue\M' THEN 'pg_enum'::regclass ELSE command.classid END;
    affected := affected || allwrite.tables_keyed_by(class, command.objid) || allwrite.tables_storing(allwrite.types_naming(command.classid));
  END LOOP;
  tables := ARRAY(SELECT c.oid FROM pg_class c WHERE c.oid = ANY (affected) AND allwrite.is_user_table(c) ORDER BY c.oid);
  IF cardinality(tables) > tables_max THEN
    -- The agent does not recognize this statement, so the record conflicts with all writers instead.
    PERFORM allwrite.journal('SELECT ''rename without table locks''', 'allwrite', '{"search_path": "pg_catalog"}', '{}', 'value');
  ELSIF cardinality(tables) > 0 THEN
    PERFORM allwrite.block_writers(tables);
    PERFORM allwrite.journal(format('SELECT allwrite.block_writers(%L)', tables), 'allwrite', '{"search_path": "pg_catalog"}', allwrite.locked_tables(), 'value');
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_for_rename(text) FROM PUBLIC;
