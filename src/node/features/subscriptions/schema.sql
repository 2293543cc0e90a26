/**
 * State of user subscriptions (ADR 41) that the catalog `pg_subscription` lacks, or stores without effect. The rows of
 * these tables are replicated like any others. Each node creates its own catalog row by running the statement, and that
 * row is never enabled.
 */

-- id distinguishes this subscription from later ones with the same name.
CREATE TABLE IF NOT EXISTS allwrite.subscription (
  name text PRIMARY KEY,
  id uuid NOT NULL,
  enabled boolean NOT NULL,
  skip_lsn pg_lsn
);

-- A subscription's progress. The transaction that applies the changes before lsn also updates lsn. It is a separate row
-- so that disabling a subscription does not conflict with apply.
CREATE TABLE IF NOT EXISTS allwrite.subscription_progress (
  id uuid PRIMARY KEY,
  lsn pg_lsn NOT NULL DEFAULT '0/0',
  node integer,
  error text,
  error_at timestamptz
);
-- HOT updates need free space.
ALTER TABLE allwrite.subscription_progress SET (fillfactor = 50);

-- The table's copy includes everything that the publisher committed before lsn. NULL means that it has not been copied
-- yet.
CREATE TABLE IF NOT EXISTS allwrite.subscription_table (
  id uuid NOT NULL,
  schema_name text NOT NULL,
  table_name text NOT NULL,
  lsn pg_lsn,
  PRIMARY KEY (id, schema_name, table_name)
);
REVOKE ALL ON allwrite.subscription, allwrite.subscription_progress, allwrite.subscription_table FROM PUBLIC;

-- Only the owner sees the error text, because it may contain row values.
CREATE OR REPLACE VIEW allwrite.subscriptions AS
SELECT s.name, pg_get_userbyid(c.subowner) AS owner, s.enabled, 'n' || p.node AS node, p.lsn AS applied_lsn, s.skip_lsn,
       CASE WHEN pg_has_role(c.subowner, 'USAGE') THEN p.error END AS last_error, p.error_at AS last_error_at,
       c.subslotname AS slot_name, c.subpublications AS publications,
       (SELECT count(*) FROM allwrite.subscription_table t WHERE t.id = s.id AND t.lsn IS NOT NULL) AS tables_ready,
       (SELECT count(*) FROM allwrite.subscription_table t WHERE t.id = s.id AND t.lsn IS NULL) AS tables_to_copy
  FROM allwrite.subscription s JOIN allwrite.subscription_progress p ON p.id = s.id
  JOIN pg_catalog.pg_subscription c ON c.subname = s.name
   AND c.subdbid = (SELECT d.oid FROM pg_catalog.pg_database d WHERE d.datname = current_database());
CREATE OR REPLACE VIEW allwrite.subscription_tables AS
SELECT s.name AS subscription, t.schema_name, t.table_name, t.lsn AS copied_lsn, CASE WHEN t.lsn IS NULL THEN 'to copy' ELSE 'ready' END AS state
  FROM allwrite.subscription s JOIN allwrite.subscription_table t ON t.id = s.id;
GRANT SELECT ON allwrite.subscriptions, allwrite.subscription_tables TO PUBLIC;

-- Returns the definition of a subscription in this database, for the agent. needsPassword means that the connection
-- must authenticate with a password.
CREATE OR REPLACE FUNCTION allwrite.subscription_facts(wanted_name text) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_build_object('name', c.subname, 'id', s.id, 'enabled', s.enabled, 'conninfo', c.subconninfo, 'slot', c.subslotname,
           'publications', c.subpublications, 'origin', c.suborigin, 'owner', pg_get_userbyid(c.subowner), 'runAsOwner', c.subrunasowner,
           'disableOnError', c.subdisableonerr, 'needsPassword', c.subpasswordrequired AND NOT r.rolsuper, 'skipLsn', s.skip_lsn,
           'tables', (SELECT coalesce(jsonb_agg(jsonb_build_array(t.schema_name, t.table_name) ORDER BY t.schema_name, t.table_name), '[]')
                        FROM allwrite.subscription_table t WHERE t.id = s.id))
    FROM pg_subscription c JOIN allwrite.subscription s ON s.name = c.subname JOIN pg_roles r ON r.oid = c.subowner
   WHERE c.subname = wanted_name AND c.subdbid = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
$$;
REVOKE ALL ON FUNCTION allwrite.subscription_facts(text) FROM PUBLIC;

-- Runs PostgreSQL's checks for the commands that never reach its catalog, and returns the subscription's previous
-- definition. Returns NULL if the subscription does not exist and the command allows that.
CREATE OR REPLACE FUNCTION allwrite.before_subscription(secret text, wanted jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  facts jsonb; me pg_roles;
BEGIN
  PERFORM allwrite.assert_agent(secret);
  SELECT * INTO STRICT me FROM pg_roles WHERE rolname = allwrite.session_role();
  facts := allwrite.subscription_facts(wanted->>'name');
  IF wanted->>'command' = 'create' THEN
    IF facts IS NULL AND (SELECT count(*) FROM pg_subscription WHERE subname <> 'allwrite') >= @subscriptionsMax@ THEN
      RAISE EXCEPTION 'cannot have more than % subscriptions in a cluster', @subscriptionsMax@ USING ERRCODE = '53400';
    END IF;
  ELSIF facts IS NULL THEN
    IF (wanted->>'missingOk')::boolean THEN RETURN NULL; END IF;
    RAISE EXCEPTION 'subscription "%" does not exist', wanted->>'name' USING ERRCODE = '42704';
  ELSIF NOT me.rolsuper AND NOT pg_has_role(me.oid, (facts->>'owner')::name, 'USAGE') THEN
    RAISE EXCEPTION 'must be owner of subscription %', wanted->>'name' USING ERRCODE = '42501';
  ELSIF wanted->>'command' = 'skip' AND NOT me.rolsuper THEN
    RAISE EXCEPTION 'must be superuser to skip transaction' USING ERRCODE = '42501';
  ELSIF wanted->>'command' = 'enable' AND facts->>'slot' IS NULL THEN
    RAISE EXCEPTION 'cannot enable subscription that does not have a slot name' USING ERRCODE = '55000';
  ELSIF wanted ? 'needsEnabled' AND NOT (facts->>'enabled')::boolean THEN
    RAISE EXCEPTION '% is not allowed for disabled subscriptions', wanted->>'needsEnabled' USING ERRCODE = '55000';
  ELSIF wanted ? 'needsDisabled' AND (facts->>'enabled')::boolean THEN
    RAISE EXCEPTION 'cannot set % for enabled subscription', wanted->>'needsDisabled' USING ERRCODE = '55000';
  END IF;
  -- Disable the event triggers, which reject these commands from any other source.
  PERFORM set_config('session_replication_role', 'replica', true);
  -- The statement may contain a password, and so may the context of its warnings.
  PERFORM set_config('log_min_error_statement', 'panic', true), set_config('log_error_verbosity', 'terse', true);
  RETURN coalesce(facts, '{}');
END $$;

-- Adds newly published tables to the subscription, and removes those that are no longer published.
CREATE OR REPLACE FUNCTION allwrite.set_subscription_tables(subscription uuid, tables jsonb, copies boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  published record; kind "char";
BEGIN
  FOR published IN SELECT t->>0 AS schema_name, t->>1 AS table_name FROM jsonb_array_elements(tables) t LOOP
    SELECT c.relkind INTO kind FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = published.schema_name AND c.relname = published.table_name;
    IF kind IS NULL THEN
      RAISE EXCEPTION 'relation "%.%" does not exist', published.schema_name, published.table_name USING ERRCODE = '42P01';
    ELSIF kind NOT IN ('r', 'p') OR published.schema_name IN ('pg_catalog', 'information_schema', 'allwrite') THEN
      RAISE EXCEPTION 'cannot use relation "%.%" as logical replication target', published.schema_name, published.table_name
        USING ERRCODE = '42809';
    END IF;
  END LOOP;
  DELETE FROM allwrite.subscription_table t WHERE t.id = subscription AND NOT tables @> jsonb_build_array(jsonb_build_array(t.schema_name, t.table_name));
  INSERT INTO allwrite.subscription_table
  SELECT subscription, t->>0, t->>1, CASE WHEN NOT copies THEN '0/0'::pg_lsn END FROM jsonb_array_elements(tables) t ON CONFLICT DO NOTHING;
END $$;
REVOKE ALL ON FUNCTION allwrite.set_subscription_tables(uuid, jsonb, boolean) FROM PUBLIC;

-- Records that a client has copied a table itself, from the snapshot of a slot whose consistent point is copied_at. The
-- subscription must be disabled, or else a runner could copy the table too.
CREATE OR REPLACE FUNCTION allwrite.set_table_copied(subscription name, copied regclass, copied_at pg_lsn) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE allwrite.subscription_table t SET lsn = copied_at
    FROM allwrite.subscription s, pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE s.name = subscription AND NOT s.enabled AND c.oid = copied
     AND t.id = s.id AND t.schema_name = n.nspname::text COLLATE "default"
     AND t.table_name = c.relname::text COLLATE "default"
$$;
REVOKE ALL ON FUNCTION allwrite.set_table_copied(name, regclass, pg_lsn) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.after_subscription(secret text, wanted jsonb, before jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  command text := wanted->>'command'; named text := wanted->>'name'; subscription uuid := before->>'id';
BEGIN
  PERFORM allwrite.assert_agent(secret);
  PERFORM set_config('session_replication_role', 'origin', true);
  IF wanted->>'statement' <> '' THEN
    PERFORM allwrite.journal(wanted->>'statement', allwrite.session_role(), '{}', '{}', 'statement');
  END IF;
  IF command = 'create' THEN
    subscription := gen_random_uuid();
    -- Remove a stale row that was copied from a template database.
    DELETE FROM allwrite.subscription s WHERE s.name = named;
    INSERT INTO allwrite.subscription VALUES (named, subscription, (wanted->>'enabled')::boolean, NULL);
    INSERT INTO allwrite.subscription_progress (id) VALUES (subscription);
  ELSIF command = 'drop' THEN
    DELETE FROM allwrite.subscription s WHERE s.id = subscription;
    DELETE FROM allwrite.subscription_progress p WHERE p.id = subscription;
    DELETE FROM allwrite.subscription_table t WHERE t.id = subscription;
    RETURN before;
  ELSIF command IN ('enable', 'disable') THEN
    UPDATE allwrite.subscription s SET enabled = (command = 'enable') WHERE s.id = subscription;
  ELSIF command = 'skip' THEN
    UPDATE allwrite.subscription s SET skip_lsn = (wanted->>'skipTo')::pg_lsn WHERE s.id = subscription;
  ELSIF wanted ? 'newName' THEN
    named := wanted->>'newName';
    DELETE FROM allwrite.subscription s WHERE s.name = named;
    UPDATE allwrite.subscription s SET name = named WHERE s.id = subscription;
  END IF;
  IF jsonb_typeof(wanted->'published') = 'array' THEN
    PERFORM allwrite.set_subscription_tables(subscription, wanted->'published', (wanted->>'copyData')::boolean);
  END IF;
  RETURN allwrite.subscription_facts(named);
END $$;

-- Executes a subscription command (statement.ts) as the client's role. Returns the new definition, or the last one
-- after DROP. Returns NULL if the subscription does not exist and the command allows that. In the request, published
-- lists the publisher's tables. If it is absent, the tables are unchanged.
CREATE OR REPLACE FUNCTION allwrite.change_subscription(secret text, request text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error AS $$
DECLARE
  wanted jsonb := request; before jsonb;
  message text; told_detail text; told_hint text;
BEGIN
  before := allwrite.before_subscription(secret, wanted);
  IF before IS NULL THEN RETURN NULL; END IF;
  IF wanted->>'statement' <> '' THEN
    -- The statement may contain a password, so re-raise errors without their context.
    BEGIN
      EXECUTE wanted->>'statement';
    EXCEPTION WHEN OTHERS THEN
      GET STACKED DIAGNOSTICS message = MESSAGE_TEXT, told_detail = PG_EXCEPTION_DETAIL, told_hint = PG_EXCEPTION_HINT;
      RAISE EXCEPTION USING MESSAGE = message, DETAIL = told_detail, HINT = told_hint, ERRCODE = SQLSTATE;
    END;
  END IF;
  RETURN allwrite.after_subscription(secret, wanted, before);
END $$;
