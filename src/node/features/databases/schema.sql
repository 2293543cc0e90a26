/**
 * Journals the commands that create, drop, rename, open or close a database. Each command becomes one row of
 * `allwrite.database_command` (database/database-commands.ts).
 */

-- The row is replicated. At its position, each node executes the command and deletes its copy of the row. target is the
-- database's OID, which is the same on every node.
CREATE TABLE IF NOT EXISTS allwrite.database_command (
  id uuid PRIMARY KEY,
  kind text NOT NULL,
  target oid NOT NULL,
  name text NOT NULL,
  new_name text,
  template oid,
  role text NOT NULL,
  statement text NOT NULL
);
ALTER TABLE allwrite.database_command DROP CONSTRAINT IF EXISTS database_command_kind_check,
  ADD CONSTRAINT database_command_kind_check CHECK (kind IN ('create', 'drop', 'rename', 'open', 'close'));
REVOKE ALL ON allwrite.database_command FROM PUBLIC;

-- Makes every agent open or close the database, according to whether it allows connections.
CREATE OR REPLACE FUNCTION allwrite.journal_access(target pg_database) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO allwrite.database_command (id, kind, target, name, role, statement)
  VALUES (gen_random_uuid(), CASE WHEN target.datallowconn THEN 'open' ELSE 'close' END, target.oid, target.datname, 'allwrite', '')
$$;
REVOKE ALL ON FUNCTION allwrite.journal_access(pg_database) FROM PUBLIC;

-- ALTER DATABASE … ALLOW_CONNECTIONS is journaled as a statement, so it can run in a transaction. This trigger adds the agents' part.
CREATE OR REPLACE FUNCTION allwrite.on_allow_connections() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE altered pg_database;
BEGIN
  FOR altered IN SELECT * FROM pg_database d WHERE age(d.xmin) <= 0 AND allwrite.own_write(d.xmin) LOOP
    IF altered.datname = current_database() AND NOT altered.datallowconn THEN
      RAISE EXCEPTION 'cannot disallow connections for current database' USING ERRCODE = '22023';
    ELSIF altered.datname NOT IN ('postgres', 'template0') THEN
      PERFORM allwrite.journal_access(altered);
    ELSIF altered.datallowconn <> (altered.datname = 'postgres') THEN
      RAISE EXCEPTION 'changing ALLOW_CONNECTIONS of database "%" is not supported', altered.datname USING ERRCODE = '0A000',
        DETAIL = 'Every cluster requires this database as it is.', HINT = 'Use the privilege CONNECT to control access.';
    END IF;
  END LOOP;
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER allow_connections AFTER INSERT ON allwrite.ddl FOR EACH ROW
  WHEN (NEW.kind = 'statement' AND NEW.statement ~* 'allow_connections|\mu&"') EXECUTE FUNCTION allwrite.on_allow_connections();

-- Returns whether users have added objects or privileges to this database, so that it differs from template0.
CREATE OR REPLACE FUNCTION allwrite.has_user_objects() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid JOIN pg_authid r ON r.oid = s.refobjid
                  WHERE d.datname = current_database() AND r.rolname <> '@proxyRole@')
      OR NOT EXISTS (SELECT FROM pg_namespace n JOIN pg_init_privs i ON i.classoid = n.tableoid AND i.objoid = n.oid
                      WHERE n.nspname = 'public' AND n.nspacl = i.initprivs)
$$;
REVOKE ALL ON FUNCTION allwrite.has_user_objects() FROM PUBLIC;

-- Waits for this node's clients to disconnect from the database, as PostgreSQL does (CountOtherDBBackends).
CREATE OR REPLACE FUNCTION allwrite.await_no_clients(database oid, message text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  others bigint; deadline timestamptz := clock_timestamp() + interval '5 s';
BEGIN
  LOOP
    PERFORM pg_stat_clear_snapshot();
    SELECT count(*) INTO others FROM pg_stat_get_activity(NULL) a
     WHERE a.datid = database AND a.backend_type = 'client backend' AND pg_get_userbyid(a.usesysid) NOT IN ('allwrite', '@proxyRole@') AND a.pid <> allwrite.raw_pg_backend_pid();
    EXIT WHEN others = 0;
    IF clock_timestamp() > deadline THEN
      RAISE EXCEPTION '%', message USING ERRCODE = '55006', DETAIL = CASE others
        WHEN 1 THEN 'There is 1 other session using the database.'
        ELSE format('There are %s other sessions using the database.', others) END;
    END IF;
    PERFORM pg_sleep(0.01);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.await_no_clients(oid, text) FROM PUBLIC;

-- Journals the request (features/databases/statement.ts). A non-NULL result explains why there is nothing to do. Errors
-- that can be detected now are raised with PostgreSQL's own messages. Other errors occur when the command runs, and are
-- the same on all nodes.
CREATE OR REPLACE FUNCTION allwrite.journal_database(secret text, id text, request text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  wanted jsonb := request;
  command text := wanted->>'command';
  shown text := wanted->>'name';
  renamed text := wanted->>'newName';
  model text := wanted->>'template';
  me pg_roles; target pg_database; source pg_database; chosen oid;
BEGIN
  PERFORM allwrite.assert_agent(secret);
  SELECT * INTO STRICT me FROM pg_roles WHERE rolname = allwrite.session_role();
  SELECT * INTO target FROM pg_database WHERE datname = shown;
  IF command = 'create' THEN
    IF NOT me.rolsuper AND NOT me.rolcreatedb THEN
      RAISE EXCEPTION 'permission denied to create database' USING ERRCODE = '42501';
    END IF;
    IF target.oid IS NOT NULL THEN
      RAISE EXCEPTION 'database "%" already exists', shown USING ERRCODE = '42P04';
    END IF;
    -- The agent cannot copy a database to which this session is connected. An unchanged template1 equals template0.
    IF model = 'template1' AND model = current_database() AND NOT allwrite.has_user_objects() THEN model := 'template0'; END IF;
    SELECT * INTO source FROM pg_database WHERE datname = model;
    IF source.oid IS NULL THEN
      RAISE EXCEPTION 'template database "%" does not exist', model USING ERRCODE = '3D000';
    ELSIF NOT source.datistemplate AND NOT me.rolsuper AND NOT pg_has_role(me.oid, source.datdba, 'USAGE') THEN
      RAISE EXCEPTION 'permission denied to copy database "%"', model USING ERRCODE = '42501';
    ELSIF model = 'postgres' OR model = current_database() THEN
      RAISE EXCEPTION 'using database "%" as a template is not supported', model USING ERRCODE = '0A000', DETAIL =
        CASE model WHEN 'postgres' THEN 'The agents of all nodes are always connected to it.' ELSE 'This session is connected to it.' END,
        HINT = 'Use a template other than "postgres", and run the command while connected to a different database.';
    ELSIF model <> 'template0' THEN
      PERFORM allwrite.await_no_clients(source.oid, format('source database "%s" is being accessed by other users', model));
    END IF;
    IF (SELECT count(*) FROM pg_database WHERE datname NOT IN ('template0', 'template1')) >= @databasesMax@ THEN
      RAISE EXCEPTION 'a cluster cannot have more than % databases', @databasesMax@ USING ERRCODE = '53400';
    END IF;
    -- Choose an unused OID far above those that the servers assign themselves.
    LOOP
      chosen := ((2147483648 + floor(random() * 2147483647))::bigint)::oid;
      EXIT WHEN NOT EXISTS (SELECT FROM pg_database WHERE oid = chosen);
    END LOOP;
    INSERT INTO allwrite.database_command VALUES (
      journal_database.id::uuid, command, chosen, shown, NULL, source.oid, me.rolname, format('%s TEMPLATE = %L', wanted->>'statement', model));
    RETURN NULL;
  END IF;

  IF target.oid IS NULL THEN
    IF (wanted->>'missingOk')::boolean THEN RETURN format('database "%s" does not exist, skipping', shown); END IF;
    RAISE EXCEPTION 'database "%" does not exist', shown USING ERRCODE = '3D000';
  ELSIF NOT me.rolsuper AND NOT pg_has_role(me.oid, target.datdba, 'USAGE') THEN
    RAISE EXCEPTION 'must be owner of database %', shown USING ERRCODE = '42501';
  ELSIF command = 'check' THEN
    RETURN '';
  ELSIF command = 'drop' AND shown = current_database() THEN
    RAISE EXCEPTION 'cannot drop the currently open database' USING ERRCODE = '55006';
  ELSIF command = 'drop' AND target.datistemplate THEN
    RAISE EXCEPTION 'cannot drop a template database' USING ERRCODE = '42809';
  ELSIF command = 'rename' AND NOT me.rolsuper AND NOT me.rolcreatedb THEN
    RAISE EXCEPTION 'permission denied to rename database' USING ERRCODE = '42501';
  ELSIF command = 'rename' AND EXISTS (SELECT FROM pg_database WHERE datname = renamed) THEN
    RAISE EXCEPTION 'database "%" already exists', renamed USING ERRCODE = '42P04';
  ELSIF command = 'rename' AND shown = current_database() THEN
    RAISE EXCEPTION 'current database cannot be renamed' USING ERRCODE = '0A000';
  ELSIF shown IN ('postgres', 'template0', 'template1') THEN
    RAISE EXCEPTION '% of database "%" is not supported', upper(command), shown USING ERRCODE = '0A000',
      DETAIL = 'Every cluster requires this database.';
  END IF;
  -- These checks apply even with FORCE.
  IF command = 'drop' AND EXISTS (SELECT FROM pg_subscription WHERE subdbid = target.oid AND subname <> 'allwrite') THEN
    RAISE EXCEPTION 'database "%" is being used by logical replication subscription', shown USING ERRCODE = '55006';
  ELSIF command = 'drop' AND EXISTS (SELECT FROM pg_get_replication_slots() s, LATERAL pg_stat_get_activity(s.active_pid) a
                                   WHERE s.datoid = target.oid AND s.active_pid IS NOT NULL AND a.usesysid <> 'allwrite'::regrole
                                   UNION ALL SELECT FROM pg_replication_slots s
                                   WHERE s.datoid = target.oid AND s.active AND s.catalog_xmin IS NULL) THEN
    -- The second query finds cluster slots (features/slots).
    RAISE EXCEPTION 'database "%" is used by an active logical replication slot', shown USING ERRCODE = '55006';
  END IF;
  IF NOT coalesce((wanted->>'force')::boolean, false) THEN
    PERFORM allwrite.await_no_clients(target.oid, format('database "%s" is being accessed by other users', shown));
  END IF;
  INSERT INTO allwrite.database_command VALUES (
    journal_database.id::uuid, command, target.oid, shown, renamed, NULL, me.rolname, wanted->>'statement');
  RETURN NULL;
END $$;
