/**
 * Helpers for the event triggers in `ddl.sql`. They find a command's SQL string and derive facts from it and from the
 * catalogs.
 */

-- Returns whether ALTER SCHEMA or DROP SCHEMA names schema allwrite. If a comment may hide the names, any occurrence of
-- the word counts.
CREATE OR REPLACE FUNCTION allwrite.names_own_schema(statement text) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN statement ~ '/\*|"[^"]*--' THEN statement ~* '\mschema\M.*\mallwrite\M'
              ELSE regexp_replace(statement, '--[^\n]*', '', 'g')
                ~* '^\s*\w+\s+schema\s+(if\s+exists\s+)?(("([^"]|"")*"|\w+)\s*,\s*)*("allwrite"|allwrite(?!\w))' END
$$;

-- Returns a column of these permanent tables that has one of the types, directly or inside another type, or NULL if there
-- is none. With only_new, it considers only the columns that this transaction has created or changed.
CREATE OR REPLACE FUNCTION allwrite.column_with_types(types regtype[], relations oid[], only_new boolean) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Nearly all columns have one of these common types.
  used oid[] := ARRAY(SELECT DISTINCT a.atttypid FROM pg_attribute a
                       WHERE a.attrelid = ANY (relations) AND a.attnum > 0 AND NOT a.attisdropped AND a.atttypid <> ALL (
    '{bool,int2,int4,int8,float4,float8,numeric,text,varchar,bpchar,bytea,uuid,json,jsonb,date,timestamp,timestamptz}'::regtype[]));
BEGIN
  IF used = '{}' OR NOT allwrite.contained_types(used) && types::oid[] THEN RETURN NULL; END IF;
  RETURN (SELECT format('%I.%I of type %s', c.relname, a.attname, format_type(a.atttypid, a.atttypmod))
            FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
           WHERE a.attrelid = ANY (relations) AND a.attnum > 0 AND a.atttypid = ANY (used)
             AND c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't'
             AND allwrite.contained_types(ARRAY[a.atttypid]) && types::oid[]
             AND (NOT only_new OR allwrite.own_write(a.xmin))
           LIMIT 1);
END $$;

-- Returns a new column whose values would not be valid on other nodes. A tid is a position on one server. The input
-- functions of the other types reject all input.
DROP FUNCTION IF EXISTS allwrite.unreadable_column();
CREATE OR REPLACE FUNCTION allwrite.unreadable_column(relations oid[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN allwrite.column_with_types('{tid, pg_node_tree, pg_ndistinct, pg_dependencies, pg_mcv_list, gtsvector,
                                      pg_brin_bloom_summary, pg_brin_minmax_multi_summary}', relations, true);
END $$;

-- Returns whether the SQL string ends outside quotes and comments.
CREATE OR REPLACE FUNCTION allwrite.is_complete(statement text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  rest text := statement; opener text; start integer; escapes boolean; ending integer;
BEGIN
  LOOP
    opener := (regexp_match(rest, '(--|/\*|''|"|(?:\m[eE]'')|(?<![\w$])\$(?:[[:alpha:]_]\w*)?\$)'))[1];
    IF opener IS NULL THEN RETURN true; END IF;
    start := strpos(rest, opener) + length(opener);
    rest := substr(rest, start);
    escapes := lower(opener) = 'e''' OR opener = '''' AND current_setting('standard_conforming_strings') = 'off';
    ending := CASE
      WHEN escapes THEN coalesce(length(substring(rest FROM '^(?:[^''\\]|\\.)*''')), 0)
      WHEN lower(opener) IN ('''', '"') THEN strpos(rest, opener)
      WHEN opener = '--' THEN coalesce(nullif(strpos(rest, E'\n'), 0), length(rest) + 1)
      WHEN opener = '/*' THEN coalesce(nullif(strpos(rest, '*/'), 0) + 1, 0)
      ELSE coalesce(nullif(strpos(rest, opener), 0) + length(opener) - 1, 0) END;
    IF ending = 0 THEN RETURN false; END IF;
    rest := substr(rest, ending + 1);
  END LOOP;
END $$;

-- Returns whether the SQL string is syntactically valid. PostgreSQL parses a whole string before it runs the first
-- statement, so nothing in the argument runs.
CREATE OR REPLACE FUNCTION allwrite.is_valid_syntax(statement text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET client_min_messages = error AS $$
BEGIN
  EXECUTE 'SELECT 1 / 0; ' || statement;
EXCEPTION WHEN OTHERS THEN
  RETURN SQLSTATE = '22012';
END $$;

-- Returns the complete innermost SQL statement if the PG_CONTEXT lines begin with one. It ends at a quote that is
-- followed by its caller's line. The statement can contain such a line itself, but only inside quotes. Returns NULL if
-- the first line is of another kind or no end is found.
--
-- If a statement seems to end with a quoted name, that name may instead continue with a doubled quote and such a line.
-- The caller of a SECURITY DEFINER function could use this to shorten the function's command on other nodes, so a
-- statement with a second valid reading is rejected.
CREATE OR REPLACE FUNCTION allwrite.first_statement(lines text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  rest text := substr(lines, length('SQL statement "') + 1);
  piece text; candidate text; shortest text;
BEGIN
  IF lines NOT LIKE 'SQL statement "%' THEN RETURN NULL; END IF;
  FOR piece IN SELECT * FROM regexp_split_to_table(rest, '"\n(?=(?:PL/\w+|SQL) function |extension script file )') LOOP
    candidate := concat(candidate || E'"\n', piece);
    IF candidate = rest THEN candidate := left(candidate, -1); END IF;
    IF shortest IS NULL AND allwrite.is_complete(candidate) THEN
      shortest := candidate;
      EXIT WHEN right(shortest, 1) <> '"';
    ELSIF shortest IS NOT NULL AND allwrite.is_valid_syntax(candidate) THEN
      RAISE EXCEPTION 'cannot identify the text of a command for replication' USING ERRCODE = '0A000', HINT = 'Use names without line breaks.';
    END IF;
  END LOOP;
  RETURN shortest;
END $$;

-- Returns the command's SQL string. context is the event trigger's PG_CONTEXT, which has one line at top level and
-- otherwise continues with the innermost statement. Returns NULL inside SQL-language functions, where the string is not
-- available.
CREATE OR REPLACE FUNCTION allwrite.statement_text(context text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN strpos(context, E'\n') = 0 THEN current_query() ELSE allwrite.first_statement(substr(context, strpos(context, E'\n') + 1)) END
$$;

-- EXECUTE accepts a string of several statements, and PG_CONTEXT then shows the whole string for each of them. Counting the DDL commands that have
-- started in a context tells which one is running (catalog/resolve.ts). An error rolls back the count together with all statements of the string.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.command_count (xid xid8, source bytea, started bigint NOT NULL, PRIMARY KEY (xid, source));
REVOKE ALL ON allwrite.command_count FROM PUBLIC;

-- Identifies a context whose innermost SQL string may hold several statements; otherwise NULL.
CREATE OR REPLACE FUNCTION allwrite.command_source(context text) RETURNS bytea
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF strpos(context, E'\n') = 0 THEN RETURN NULL; END IF;
  RETURN CASE WHEN allwrite.statement_text(context) ~ ';\s*\S' THEN sha256(convert_to(substr(context, strpos(context, E'\n')), 'UTF8')) END;
END $$;

-- The count, as a fact for catalog/resolve.ts.
CREATE OR REPLACE FUNCTION allwrite.command_ordinal(context text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE wanted bytea := allwrite.command_source(context);
BEGIN
  IF wanted IS NULL THEN RETURN '{}'; END IF;
  RETURN jsonb_build_object('ordinal', coalesce((
    SELECT c.started FROM allwrite.command_count c WHERE c.xid = allwrite.raw_pg_current_xact_id() AND c.source = wanted), 0));
END $$;
REVOKE ALL ON FUNCTION allwrite.command_ordinal(text) FROM PUBLIC;

-- Returns whether the command runs inside an extension script, at any depth. For dropped objects there is no other way
-- to tell.
CREATE OR REPLACE FUNCTION allwrite.in_extension_script(context text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  rest text := context; statement text; ending integer;
BEGIN
  -- Finding the end of a statement with thousands of constants takes seconds.
  IF strpos(context, 'extension script file "') = 0 THEN RETURN false; END IF;
  LOOP
    IF rest LIKE 'extension script file "%' THEN RETURN true; END IF;
    statement := allwrite.first_statement(rest);
    ending := CASE WHEN statement IS NULL THEN strpos(rest, E'\n') ELSE length(concat('SQL statement "', statement, E'"\n')) END;
    IF ending = 0 OR ending >= length(rest) THEN RETURN false; END IF;
    rest := substr(rest, ending + 1);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION allwrite.is_temporary(class oid, object oid, schema_name text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(schema_name IN ('pg_temp') OR schema_name LIKE 'pg\_temp\_%', false) OR EXISTS (
    SELECT FROM pg_class c WHERE c.relpersistence = 't' AND c.oid = CASE
      WHEN class = 'pg_class'::regclass THEN object
      WHEN class = 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = object)
      WHEN class = 'pg_policy'::regclass THEN (SELECT polrelid FROM pg_policy WHERE oid = object)
      WHEN class = 'pg_rewrite'::regclass THEN (SELECT ev_class FROM pg_rewrite WHERE oid = object)
      WHEN class = 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = object)
      WHEN class = 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = object)
      WHEN class = 'pg_statistic_ext'::regclass THEN (SELECT stxrelid FROM pg_statistic_ext WHERE oid = object) END)
$$;

-- Returns whether one of the tables is a partition or child, or references another table. In that case the command has
-- also locked other tables.
CREATE OR REPLACE FUNCTION allwrite.has_relatives(tables oid[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  SELECT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = ANY (tables))
      OR EXISTS (SELECT FROM pg_constraint f WHERE f.conrelid = ANY (tables) AND f.contype = 'f')
$$;

-- Returns whether the relation is an ordinary table that has neither a parent nor children.
CREATE OR REPLACE FUNCTION allwrite.is_standalone(relation oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
  SELECT EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND c.relkind = 'r' AND NOT c.relhassubclass)
     AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = relation)
$$;

-- Returns a temporary object of this session that the command would need on other nodes, or NULL if there is none. A
-- command needs one if an object that it created depends on it, or if its SQL copies columns or types from it.
CREATE OR REPLACE FUNCTION allwrite.needs_temporary(statement text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH temporary AS (
    SELECT 'pg_class'::regclass AS class, c.oid, c.relname::text AS name FROM pg_class c WHERE c.relnamespace = pg_my_temp_schema()
    UNION ALL SELECT 'pg_type'::regclass, t.oid, t.typname::text FROM pg_type t WHERE t.typnamespace = pg_my_temp_schema()
    UNION ALL SELECT 'pg_proc'::regclass, p.oid, p.proname::text FROM pg_proc p WHERE p.pronamespace = pg_my_temp_schema())
  SELECT t.name FROM temporary t,
         LATERAL (SELECT regexp_replace(t.name, '(\W)', '\\\1', 'g') AS word) w
   WHERE t.class = 'pg_class'::regclass AND (statement ~* ('\mlike\s+(pg_temp\s*\.\s*)?"?' || word || '(?!\w)')
                                           OR statement ~* ('\m' || word || '"?\s*\.\s*("[^"]*"|\w+)\s*%\s*type\M'))
  UNION ALL
  SELECT t.name FROM temporary t JOIN pg_depend d ON d.refclassid = t.class AND d.refobjid = t.oid,
         LATERAL pg_identify_object(d.classid, d.objid, d.objsubid) o
   WHERE allwrite.own_write(d.xmin)
     AND NOT (coalesce(o.schema ~ '^pg_(toast_)?temp', false) OR o.schema IS NULL AND o.identity ~ '\mpg_(toast_)?temp(_\d+)?\.')
   LIMIT 1
$$;

-- Builds the CREATE TABLE that replicates a CREATE TABLE AS or SELECT INTO. The rows follow as a bulk load.
CREATE OR REPLACE FUNCTION allwrite.table_text(relation oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('CREATE TABLE %I.%I (%s)', n.nspname, c.relname,
           (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                     || CASE WHEN a.attcollation <> t.typcollation AND a.attcollation <> 0
                             THEN format(' COLLATE %I.%I', cn.nspname, co.collname) ELSE '' END, ', ' ORDER BY a.attnum)
              FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
              LEFT JOIN pg_collation co ON co.oid = a.attcollation LEFT JOIN pg_namespace cn ON cn.oid = co.collnamespace
             WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped))
         || coalesce(' USING ' || quote_ident(am.amname), '')
         || coalesce(' WITH (' || array_to_string(c.reloptions, ', ') || ')', '')
         || coalesce(' TABLESPACE ' || quote_ident(ts.spcname), '')
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    LEFT JOIN pg_am am ON am.oid = c.relam LEFT JOIN pg_tablespace ts ON ts.oid = c.reltablespace
   WHERE c.oid = relation
$$;

CREATE OR REPLACE FUNCTION allwrite.options_text(options text[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ' OPTIONS (' || string_agg(format('%I %L', o.option_name, o.option_value), ', ') || ')' FROM pg_options_to_table(options) o
$$;

-- Builds the commands that replicate an IMPORT FOREIGN SCHEMA, so that only the origin node queries the foreign server.
CREATE OR REPLACE FUNCTION allwrite.foreign_tables_text(relations oid[]) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(format('CREATE FOREIGN TABLE %s (%s) SERVER %I%s', t.ftrelid::regclass,
           (SELECT string_agg(concat(quote_ident(a.attname), ' ', format_type(a.atttypid, a.atttypmod), allwrite.options_text(a.attfdwoptions),
                     ' COLLATE ' || nullif(a.attcollation, y.typcollation)::regcollation, CASE WHEN a.attnotnull THEN ' NOT NULL' END,
                     CASE a.attgenerated WHEN '' THEN ' DEFAULT (' ELSE ' GENERATED ALWAYS AS (' END || pg_get_expr(d.adbin, d.adrelid) || ')',
                     CASE a.attgenerated WHEN 's' THEN ' STORED' END), ', ' ORDER BY a.attnum)
              FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
             WHERE a.attrelid = t.ftrelid AND a.attnum > 0),
           s.srvname, allwrite.options_text(t.ftoptions)), '; ' ORDER BY array_position(relations, t.ftrelid))
    FROM pg_foreign_table t JOIN pg_foreign_server s ON s.oid = t.ftserver WHERE t.ftrelid = ANY (relations)
$$;
