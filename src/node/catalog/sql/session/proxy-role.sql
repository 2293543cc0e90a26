/**
 * The role for the proxies' control connections. It may look up roles for authentication, and resolve the outcome of a
 * pool's lost connection.
 */

DO $$ BEGIN
  CREATE ROLE @proxyRole@ LOGIN NOINHERIT PASSWORD '@verifier@';
EXCEPTION WHEN duplicate_object OR unique_violation THEN
  NULL;
END $$;

-- member_of includes direct and indirect memberships.
CREATE OR REPLACE FUNCTION allwrite.role_record(
  name text, OUT verifier text, OUT can_login bool, OUT expired bool, OUT connection_limit int, OUT superuser bool, OUT member_of text[]
) RETURNS SETOF record
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.real_verifier(r.rolpassword), r.rolcanlogin,
    coalesce(r.rolvaliduntil < clock_timestamp(), false), r.rolconnlimit, r.rolsuper, ARRAY(
    WITH RECURSIVE above AS (
      SELECT m.roleid FROM pg_auth_members m WHERE m.member = r.oid
      UNION SELECT m.roleid FROM pg_auth_members m JOIN above a ON m.member = a.roleid)
    SELECT g.rolname::text FROM pg_authid g WHERE g.oid IN (SELECT a.roleid FROM above a) ORDER BY 1)
  FROM pg_authid r WHERE r.rolname = $1
$$;
REVOKE ALL ON FUNCTION allwrite.role_record(text), allwrite.close_connections(text[]), allwrite.forget_connections(text[]) FROM PUBLIC;
GRANT USAGE ON SCHEMA allwrite TO @proxyRole@;
GRANT EXECUTE ON FUNCTION allwrite.role_record(text), allwrite.close_connections(text[]), allwrite.forget_connections(text[]) TO @proxyRole@;

-- After REVOKE CONNECT … FROM PUBLIC, a proxy could open no further control connection to that database, and so could
-- neither check logins nor resolve commits. A proxy that notices this restores its role's privilege, also on the
-- current database.
CREATE OR REPLACE FUNCTION allwrite.admit_proxies(database name) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE closed name;
BEGIN
  FOR closed IN SELECT d.datname FROM pg_database d
    WHERE d.datname IN (database, current_database()) AND NOT has_database_privilege('@proxyRole@', d.oid, 'CONNECT')
  LOOP
    EXECUTE format('GRANT CONNECT ON DATABASE %I TO @proxyRole@', closed);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.admit_proxies(name) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION allwrite.admit_proxies(name) TO @proxyRole@;
