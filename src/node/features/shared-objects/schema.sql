/**
 * Replicates the changes that functions and DO blocks make to roles and databases. Many migrations contain `IF NOT
 * EXISTS … CREATE ROLE`. PostgreSQL has no event trigger for these commands, and a block's source does not show what it
 * actually did. The shared catalogs are therefore read as *facts*, each expressed as the command that establishes it.
 * The facts that the transaction wrote, and the removal of committed facts, are journaled as if the client had run
 * those commands.
 */

-- Returns the write that unseen_writes() found. If journal_shared() can replicate it, sets a flag so that the
-- transaction is not captured before that.
CREATE OR REPLACE FUNCTION allwrite.flag_shared_write(what text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF split_part(what, ' ', 2) IN (@sharedCatalogs@) THEN PERFORM set_config('allwrite.unjournaled', 'on', true); END IF;
  RETURN what;
END $$;

-- Lists the facts in the shared catalogs.
-- - place: the command's rank in the execution order. 0 means that a function may not change the fact.
-- - key: identifies the fact, and is the same for a fact that replaces it.
-- - of: the roles that the fact names.
-- - undo: the command that removes the fact if nothing replaces it.
CREATE OR REPLACE FUNCTION allwrite.shared_facts(OUT place integer, OUT key text, OUT of oid[], OUT fact text, OUT undo text, OUT written xid) RETURNS SETOF record
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT 0, concat('database ', d.oid), ARRAY[]::oid[], concat_ws(' ', d.datname, d.dattablespace,
         d.encoding, d.datlocprovider, d.datcollate, d.datctype, d.datlocale, d.daticurules, d.datcollversion), NULL, d.xmin FROM pg_database d
  UNION ALL
  SELECT 1, concat('role ', r.oid), '{}', format('CREATE ROLE %I', r.rolname), format('DROP ROLE %I', r.rolname), r.xmin FROM pg_authid r
  UNION ALL
  SELECT 2, concat('options ', r.oid), ARRAY[r.oid], format('ALTER ROLE %I %s CONNECTION LIMIT %s PASSWORD %L%s', r.rolname,
         concat_ws(' ', CASE WHEN r.rolsuper THEN 'SUPERUSER' ELSE 'NOSUPERUSER' END, CASE WHEN r.rolinherit THEN 'INHERIT' ELSE 'NOINHERIT' END, CASE WHEN r.rolcreaterole THEN 'CREATEROLE' ELSE 'NOCREATEROLE' END, CASE WHEN r.rolcreatedb THEN 'CREATEDB' ELSE 'NOCREATEDB' END, CASE WHEN r.rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END, CASE WHEN r.rolreplication THEN 'REPLICATION' ELSE 'NOREPLICATION' END, CASE WHEN r.rolbypassrls THEN 'BYPASSRLS' ELSE 'NOBYPASSRLS' END), r.rolconnlimit, r.rolpassword, ' VALID UNTIL ' || quote_literal(r.rolvaliduntil)), NULL, r.xmin FROM pg_authid r
  UNION ALL
  (SELECT 3, concat_ws(' ', 'member', m.roleid, m.member, m.grantor), ARRAY[m.roleid, m.member, m.grantor],
         format('GRANT %I TO %I WITH ADMIN %s, INHERIT %s, SET %s%s', g.rolname, r.rolname, m.admin_option::text, m.inherit_option::text, m.set_option::text, b.grantor),
         format('REVOKE %I FROM %I%s CASCADE', g.rolname, r.rolname, b.grantor), m.xmin
    FROM pg_auth_members m JOIN pg_authid g ON g.oid = m.roleid JOIN pg_authid r ON r.oid = m.member,
         -- The bootstrap superuser is the agent, which runs these commands, so it needs no GRANTED BY.
         LATERAL (SELECT (SELECT ' GRANTED BY ' || quote_ident(b.rolname) FROM pg_authid b WHERE b.oid = m.grantor AND b.oid <> 10) AS grantor) b
   ORDER BY m.oid)
  UNION ALL
  SELECT 4, concat_ws(' ', 'setting', s.setdatabase, s.setrole, c.name), array_remove(ARRAY[s.setrole], 0::oid),
         -- For list-valued settings, quote each element separately (pg_dump's variable_is_guc_list_quote).
         format('ALTER %s SET %I TO %s', t.target, c.name, CASE WHEN c.name IN ('search_path', 'local_preload_libraries', 'session_preload_libraries', 'temp_tablespaces')
           THEN coalesce((SELECT string_agg(quote_literal(replace(coalesce(e[1], e[2]), '""', '"')), ', ') FROM regexp_matches(c.value, '"((?:[^"]|"")*)"|([^,\s"]+)', 'g') e), '''''')
           ELSE quote_literal(c.value) END),
         format('ALTER %s RESET %I', t.target, c.name), s.xmin
    FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase LEFT JOIN pg_authid r ON r.oid = s.setrole,
         LATERAL (SELECT split_part(u, '=', 1) AS name, substr(u, strpos(u, '=') + 1) AS value FROM unnest(s.setconfig) u) c,
         LATERAL (SELECT CASE WHEN s.setrole = 0 AND s.setdatabase <> 0 THEN format('DATABASE %I', d.datname)
                              ELSE concat('ROLE ', coalesce(quote_ident(r.rolname), 'ALL'), ' IN DATABASE ' || quote_ident(d.datname)) END AS target) t
  UNION ALL
  SELECT 5, concat('owner ', d.oid), ARRAY[d.datdba], format('ALTER DATABASE %I OWNER TO %I', d.datname, r.rolname), NULL, d.xmin FROM pg_database d JOIN pg_authid r ON r.oid = d.datdba
  UNION ALL
  SELECT 6, concat(o.name, ' ', d.oid), '{}', format('ALTER DATABASE %I %s %s', d.datname, o.name, o.value), NULL, d.xmin FROM pg_database d,
         LATERAL (VALUES ('CONNECTION LIMIT', d.datconnlimit::text), ('IS_TEMPLATE', d.datistemplate::text), ('ALLOW_CONNECTIONS', d.datallowconn::text)) o (name, value)
  UNION ALL
  SELECT 7, concat_ws(' ', 'privilege', d.oid, a.grantee, a.privilege_type, o.option), array_remove(ARRAY[a.grantee], 0::oid),
         format('GRANT %s ON DATABASE %I TO %s%s', a.privilege_type, d.datname, t.grantee, CASE WHEN o.option THEN ' WITH GRANT OPTION' END),
         format('REVOKE %s%s ON DATABASE %I FROM %s', CASE WHEN o.option THEN 'GRANT OPTION FOR ' END, a.privilege_type, d.datname, t.grantee), d.xmin
    FROM pg_database d, aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) a LEFT JOIN pg_authid r ON r.oid = a.grantee,
         LATERAL (SELECT coalesce(quote_ident(r.rolname), 'PUBLIC') AS grantee) t, LATERAL (SELECT false AS option UNION SELECT a.is_grantable) o
  UNION ALL
  SELECT 8, concat_ws(' ', 'comment', c.classoid, c.objoid), array_remove(ARRAY[r.oid], NULL), format('COMMENT ON %s IS %L', t.target, c.description),
         format('COMMENT ON %s IS NULL', t.target), c.xmin
    FROM pg_shdescription c LEFT JOIN pg_authid r ON r.oid = c.objoid AND c.classoid = 'pg_authid'::regclass
         LEFT JOIN pg_database d ON d.oid = c.objoid AND c.classoid = 'pg_database'::regclass
         LEFT JOIN pg_tablespace s ON s.oid = c.objoid AND c.classoid = 'pg_tablespace'::regclass,
         LATERAL (SELECT coalesce('ROLE ' || quote_ident(r.rolname), 'DATABASE ' || quote_ident(d.datname), 'TABLESPACE ' || quote_ident(s.spcname)) AS target) t
$$;
REVOKE ALL ON FUNCTION allwrite.shared_facts() FROM PUBLIC;

-- Returns the number of rows that this backend has recently written in the shared catalogs. Within a transaction, it
-- only grows.
CREATE OR REPLACE FUNCTION allwrite.shared_write_count() RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT sum(pg_stat_get_xact_tuples_inserted(c) + pg_stat_get_xact_tuples_updated(c) + pg_stat_get_xact_tuples_deleted(c))::text
    FROM unnest(ARRAY[@sharedCatalogs@]::regclass[]) c
$$;

-- Returns true if something other than the journaled statements may have written the shared catalogs. The agent calls it
-- before each such statement that follows user code, and journal_statement() stores the count afterwards.
CREATE OR REPLACE FUNCTION allwrite.code_wrote_shared() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE counted CONSTANT text := coalesce(current_setting('allwrite.shared_write_count', true), ''); wrote boolean;
BEGIN
  IF counted = 'code' THEN wrote := true;
  ELSIF counted <> '' THEN wrote := counted <> allwrite.shared_write_count() OR NOT current_setting('track_counts')::boolean;
  ELSE
    -- GRANT releases its lock on pg_database early.
    wrote := EXISTS (SELECT FROM pg_lock_status() l WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.mode = 'RowExclusiveLock'
                        AND l.relation = ANY (ARRAY[@sharedCatalogs@]::regclass[]))
          OR EXISTS (SELECT FROM pg_database d WHERE age(d.xmin) <= 0 AND allwrite.own_write(d.xmin));
  END IF;
  IF wrote THEN PERFORM set_config('allwrite.shared_write_count', 'code', true); END IF;
  RETURN wrote;
END $$;

-- Journals the transaction's changes to roles and databases, and returns them as a JSON array of commands. If that is not
-- possible, returns the obstacle as a JSON string (index.ts). `committed` holds the facts that other sessions see, as
-- JSON. New facts are ordered before the transaction's other changes, which may need them. Removals are ordered after
-- those changes, and a role is dropped last.
CREATE OR REPLACE FUNCTION allwrite.journal_shared(secret text, committed text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  own CONSTANT xid8 := allwrite.raw_pg_current_xact_id_if_assigned();
  alone CONSTANT boolean := NOT EXISTS (SELECT FROM allwrite.ddl d WHERE d.xid = own)
    -- Creating a large object needs its owner.
    AND NOT EXISTS (SELECT FROM allwrite.claimed_large_object c WHERE c.xid = own AND c.created IS NOT NULL);
  made text[]; undone text[]; renamed boolean; remade boolean; told text[]; command text; number integer := 0;
BEGIN
  PERFORM set_config('allwrite.unjournaled', '', true);
  PERFORM allwrite.assert_agent(secret);
  -- The transaction's snapshot is older than the committed facts, so it would mistake other sessions' additions for its
  -- own removals.
  IF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN RETURN '"isolation"'; END IF;
  WITH present AS MATERIALIZED (SELECT * FROM allwrite.shared_facts() WITH ORDINALITY f (place, key, of, fact, undo, written, number)),
  former AS MATERIALIZED (SELECT * FROM json_to_recordset(committed::json) f (place integer, key text, of oid[], fact text, undo text)),
  -- A DROP locks the role until the transaction ends. A role that is missing without such a lock was dropped by another
  -- session.
  roles AS MATERIALIZED (
    SELECT l.objid AS role FROM pg_lock_status() l
     WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'object' AND l.classid = 'pg_authid'::regclass AND l.mode = 'AccessExclusiveLock'
    UNION SELECT r.oid FROM pg_authid r),
  new AS (
    SELECT p.* FROM present p WHERE age(p.written) <= 0 AND allwrite.own_write(p.written)
       AND NOT EXISTS (SELECT FROM former f WHERE f.key = p.key AND f.fact = p.fact)),
  gone AS (
    SELECT f.* FROM former f
     WHERE f.undo IS NOT NULL AND f.of <@ ARRAY(SELECT r.role FROM roles r) AND NOT EXISTS (SELECT FROM present p WHERE p.key = f.key)
       AND (f.place > 1 OR f.key IN (SELECT concat('role ', r.role) FROM roles r)))
  SELECT ARRAY(SELECT n.fact FROM new n ORDER BY n.place, n.number), ARRAY(SELECT g.undo FROM gone g ORDER BY g.place DESC),
         EXISTS (SELECT FROM new n JOIN former f USING (key) WHERE n.place <= 1), EXISTS (SELECT FROM new n JOIN gone g USING (fact) WHERE n.place = 1)
    INTO made, undone, renamed, remade;
  -- Other commands in the transaction could refer to either the old or the new object.
  IF renamed THEN RETURN '"renamed"'; END IF;
  IF remade AND NOT alone THEN RETURN '"recreated"'; END IF;
  -- The facts replace the transaction's journaled statements, but only if those affect nothing except roles and
  -- databases.
  IF EXISTS (SELECT FROM allwrite.ddl d WHERE d.xid = own AND d.kind = 'statement' AND d.statement !~*
       '^\s*((create|alter|drop)\s+(role|user|group)\M|alter\s+database\M|(grant|revoke|comment)\s+on\s+(role|database)\M|(grant|revoke)\s[^;]*\son\s+database\M|(grant|revoke)\s(?![^;]*\son\s))') THEN RETURN '"commands"'; END IF;
  DELETE FROM allwrite.ddl d WHERE d.xid = own AND d.kind = 'statement';
  -- The transaction undid its own changes, so the other nodes have nothing to do.
  IF made || undone = '{}' THEN made := ARRAY['SELECT']; END IF;
  -- Insert the commands one by one, because the rows of a single INSERT have no order.
  IF alone THEN told := undone || made; ELSE told := made || undone; END IF;
  FOREACH command IN ARRAY told LOOP
    number := number + 1;
    INSERT INTO allwrite.ddl (statement, role, settings, tables, kind, at)
    VALUES (command, 'allwrite',
            allwrite.session_settings() || coalesce((SELECT allwrite.role_settings(r) FROM pg_authid r WHERE r.oid = to_regrole(substring(command, '^CREATE ROLE (.*)'))), '{}'),
            '{}', 'statement',
            CASE WHEN alone OR number > cardinality(made) THEN allwrite.raw_pg_current_wal_insert_lsn() ELSE '0/0' END);
  END LOOP;
  RETURN to_json(told);
END $$;
