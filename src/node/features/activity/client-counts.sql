/**
 * Publishes a proxy's numbers of clients, and returns those of the other proxies (client-counts.ts). Returns NULL if no
 * role or database has a CONNECTION LIMIT.
 */
CREATE OR REPLACE FUNCTION allwrite.exchange_client_counts(proxy text, version float8, counts json, for_login boolean)
RETURNS json LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  roles text[] := ARRAY(SELECT r.oid FROM pg_roles r WHERE r.rolconnlimit >= 0);
  databases text[] := ARRAY(SELECT d.datname FROM pg_database d WHERE d.datconnlimit >= 0);
BEGIN
  IF roles = '{}' AND databases = '{}' THEN RETURN NULL; END IF;
  RETURN allwrite.ask_cluster('client-counts ' || json_build_object(
    'proxy', proxy, 'version', version, 'isForLogin', for_login, 'counts',
    ARRAY(SELECT c FROM json_array_elements(counts) c WHERE c ->> 0 = ANY (roles) OR c ->> 1 = ANY (databases))));
END $$;
