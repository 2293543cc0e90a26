/** Journals CREATE and DROP INDEX CONCURRENTLY as one row of `allwrite.concurrent` (index-builds.ts). */

-- Chooses an index name as PostgreSQL does (ChooseIndexName, makeObjectName). It runs on the origin node, so that all
-- nodes use the same name.
CREATE OR REPLACE FUNCTION allwrite.choose_index_name(target oid, columns text[]) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  relation record; addition text := left(array_to_string(columns, '_'), 63); label text := 'idx'; pass integer := 0;
  first integer; second integer; chosen text;
BEGIN
  SELECT c.relname::text AS name, c.relnamespace INTO STRICT relation FROM pg_class c WHERE c.oid = target;
  LOOP
    first := octet_length(relation.name);
    second := octet_length(addition);
    WHILE first + second > 61 - octet_length(label) LOOP
      IF first > second THEN first := first - 1; ELSE second := second - 1; END IF;
    END LOOP;
    chosen := allwrite.clip(relation.name, first) || '_' || allwrite.clip(addition, second) || '_' || label;
    EXIT WHEN NOT EXISTS (SELECT FROM pg_class c WHERE c.relname = chosen AND c.relnamespace = relation.relnamespace);
    pass := pass + 1;
    label := 'idx' || pass;
  END LOOP;
  RETURN chosen;
END $$;

-- Returns the longest prefix of whole characters that fits in the given number of bytes.
CREATE OR REPLACE FUNCTION allwrite.clip(word text, bytes integer) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce((SELECT left(word, n) FROM generate_series(length(word), 0, -1) n WHERE octet_length(left(word, n)) <= bytes LIMIT 1), '')
$$;

CREATE OR REPLACE FUNCTION allwrite.insert_concurrent(
  secret text, id uuid, kind text, statement text, schema_name text, table_name text, index_name text, settings jsonb) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE names name[] := allwrite.names_in(substring(statement FROM '\(.*')); functions oid[]; named text[];
BEGIN
  PERFORM allwrite.assert_agent(secret);
  -- The index does not exist yet, so each name in its definition stands for all functions that have it.
  functions := ARRAY(SELECT p.oid FROM pg_proc p WHERE p.proname = ANY (names) AND p.provolatile = 'i'
                     UNION SELECT o.oprcode FROM pg_operator o WHERE o.oid >= 16384 AND strpos(statement, o.oprname) > 0
                     UNION SELECT p.oid FROM pg_cast c JOIN pg_proc p ON p.oid = c.castfunc
                            WHERE p.oid >= 16384 AND p.provolatile = 'i'
                              AND (c.castcontext = 'i' OR statement ~* '::|\mcast\M'));
  PERFORM allwrite.reject_unreplicated_settings(functions);
  -- A node that is still building would index later rows under this session's values, and not under their writers'.
  named := allwrite.named_settings(functions);
  IF named <> '{}' THEN
    RAISE EXCEPTION 'an index that reads a parameter cannot be built concurrently'
      USING ERRCODE = '0A000', DETAIL = format('The index may read %s.', array_to_string(named, ', ')),
        HINT = 'Create the index without CONCURRENTLY.';
  END IF;
  INSERT INTO allwrite.concurrent VALUES (id, kind, statement, schema_name, table_name, index_name, allwrite.session_role(), settings);
END $$;

-- If a user's event trigger would fire for the command, returns the notice that command.ts expects.
-- Otherwise returns NULL.
-- Such a trigger must run in the client's transaction, where its writes are replicated and its error stops the command.
CREATE OR REPLACE FUNCTION allwrite.event_trigger_notice(tag text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('@ignoredPrefix@event trigger %I fires for this command', e.evtname) FROM pg_event_trigger e
   WHERE e.evtenabled = 'O' AND current_setting('session_replication_role') <> 'replica'
     AND (e.evtevent IN ('ddl_command_start', 'ddl_command_end') OR e.evtevent = 'sql_drop' AND tag = 'DROP INDEX')
     AND (e.evttags IS NULL OR tag = ANY (e.evttags))
   ORDER BY e.evtname LIMIT 1
$$;

-- Completes the build of an index on a node that is catching up. Later rows may have been written with other settings
-- or by another role, and a build that is still running would index them with its own.
CREATE OR REPLACE FUNCTION allwrite.finish_build(index_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM FROM pg_index i WHERE i.indexrelid = to_regclass(index_name) AND NOT i.indisvalid;
  IF FOUND THEN EXECUTE 'REINDEX INDEX ' || index_name; END IF;
EXCEPTION WHEN OTHERS THEN
  -- If its function fails on this node, the index stays invalid.
  IF NOT allwrite.is_data_error(SQLSTATE) THEN RAISE; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.finish_build(text) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.journal_finish(secret text, index_name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.assert_agent(secret);
  -- If the session's configuration has been renamed meanwhile, a node would build the index with another one.
  IF NOT pg_input_is_valid(current_setting('default_text_search_config'), 'regconfig') THEN RETURN; END IF;
  PERFORM allwrite.enter_command('');
  PERFORM allwrite.journal(format('SELECT allwrite.finish_build(%L)', index_name), 'allwrite',
    allwrite.session_settings(), '{}', 'value');
  PERFORM allwrite.leave_command();
END $$;

-- Journals the request (statement.ts) and returns NULL. If it is not to be journaled, returns the reason. If the table
-- is temporary, returns an empty string. Runs as the invoker with its search_path, so that names resolve as they do for
-- the client. Errors that can be detected now use PostgreSQL's messages.
CREATE OR REPLACE FUNCTION allwrite.journal_concurrently(secret text, id text, request text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  wanted pg_catalog.jsonb := request;
  kind pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'kind');
  schema_name pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'schema');
  shown pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'name');
  may_miss pg_catalog.bool := pg_catalog.jsonb_extract_path_text(wanted, 'missingOk');
  index_name pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'index');
  statement pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'statement');
  tail pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'tail');
  -- The agent's own steps have no plain form.
  notice pg_catalog.text := CASE WHEN pg_catalog.jsonb_extract_path_text(wanted, 'plain') OPERATOR(pg_catalog.<>) ''
    THEN allwrite.event_trigger_notice(pg_catalog.concat(pg_catalog.upper(kind), ' INDEX')) END;
  target record;
BEGIN
  IF schema_name IS NOT NULL AND pg_catalog.to_regnamespace(pg_catalog.quote_ident(schema_name)) IS NULL THEN
    IF notice IS NOT NULL THEN RETURN notice; END IF;
    IF may_miss THEN RETURN pg_catalog.format('schema "%s" does not exist, skipping', schema_name); END IF;
    RAISE EXCEPTION 'schema "%" does not exist', schema_name USING ERRCODE = '3F000';
  END IF;
  SELECT c.oid, c.relkind, c.relpersistence, n.nspname, c.relname, t.relname AS table_name INTO target
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
    LEFT JOIN pg_catalog.pg_index i ON i.indexrelid OPERATOR(pg_catalog.=) c.oid
    LEFT JOIN pg_catalog.pg_class t ON t.oid OPERATOR(pg_catalog.=) i.indrelid
   WHERE c.oid OPERATOR(pg_catalog.=) pg_catalog.to_regclass(pg_catalog.concat_ws('.', pg_catalog.quote_ident(schema_name), pg_catalog.quote_ident(shown)))::pg_catalog.oid;
  -- For a partitioned relation, only the concurrent command fails as it should.
  IF notice IS NOT NULL AND (target.relkind OPERATOR(pg_catalog.=) ANY ('{p, I}')
    OR target.relpersistence OPERATOR(pg_catalog.=) 't') IS NOT TRUE THEN
    RETURN notice;
  END IF;
  IF target.oid IS NULL AND may_miss THEN RETURN pg_catalog.format('index "%s" does not exist, skipping', shown); END IF;
  IF target.oid IS NULL AND kind OPERATOR(pg_catalog.=) 'drop' THEN
    RAISE EXCEPTION 'index "%" does not exist', shown USING ERRCODE = '42704';
  ELSIF target.oid IS NULL THEN
    RAISE EXCEPTION 'relation "%" does not exist', pg_catalog.concat_ws('.', schema_name, shown) USING ERRCODE = '42P01';
  ELSIF target.relpersistence OPERATOR(pg_catalog.=) 't' THEN
    RETURN '';
  END IF;
  IF kind OPERATOR(pg_catalog.=) 'create' THEN
    IF index_name IS NULL THEN
      index_name := allwrite.choose_index_name(target.oid, ARRAY(SELECT pg_catalog.jsonb_array_elements_text(pg_catalog.jsonb_extract_path(wanted, 'columns'))));
      statement := pg_catalog.concat(statement, ' ', pg_catalog.quote_ident(index_name), tail);
    END IF;
    PERFORM allwrite.insert_concurrent(secret, id::pg_catalog.uuid, kind, statement, target.nspname, target.relname, index_name,
      allwrite.session_settings() OPERATOR(pg_catalog.||) allwrite.asked_settings(statement));
    RETURN NULL;
  END IF;
  IF target.relkind OPERATOR(pg_catalog.=) 'I' THEN
    RAISE EXCEPTION 'cannot drop partitioned index "%" concurrently', shown USING ERRCODE = '0A000';
  ELSIF target.relkind OPERATOR(pg_catalog.<>) 'i' THEN
    RAISE EXCEPTION '"%" is not an index', shown USING ERRCODE = '42809';
  END IF;
  PERFORM allwrite.insert_concurrent(secret, id::pg_catalog.uuid, kind, statement, target.nspname, target.table_name, target.relname, allwrite.session_settings());
  RETURN NULL;
END $$;
