/**
 * Gives a role the same OID on all nodes. A regrole or aclitem value is stored as that OID, and shows it once the role has been dropped.
 *
 * As with the labels of an enum (enum-labels.sql), the other nodes replace their OID by the origin's. Only memberships refer to a role
 * when its command ends.
 */

-- The settings for the replay of the CREATE ROLE command.
CREATE OR REPLACE FUNCTION allwrite.role_settings(role pg_authid) RETURNS jsonb
LANGUAGE sql STABLE RETURN jsonb_build_object('allwrite.new_role', quote_ident((role).rolname), 'allwrite.role_oid', (role).oid::text);
REVOKE ALL ON FUNCTION allwrite.role_settings(pg_authid) FROM PUBLIC;

-- The same for the role that the transaction wrote last. The other nodes ignore it if it existed before the command.
CREATE OR REPLACE FUNCTION allwrite.last_role_settings() RETURNS jsonb
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce((SELECT allwrite.role_settings(r) FROM pg_authid r WHERE age(r.xmin) <= 0 AND allwrite.own_write(r.xmin)
                    ORDER BY r.cmin::text::bigint DESC LIMIT 1), '{}')
$$;
REVOKE ALL ON FUNCTION allwrite.last_role_settings() FROM PUBLIC;

-- Called on the other nodes after the replay. It does not wait for an open transaction that has created a role with the same OID.
CREATE OR REPLACE FUNCTION allwrite.adopt_role_oid(role regrole, wanted oid) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET lock_timeout = '10ms' AS $$
BEGIN
  IF role::oid = wanted THEN RETURN; END IF;
  UPDATE pg_authid SET oid = wanted WHERE oid = role;
  UPDATE pg_auth_members SET roleid = wanted WHERE roleid = role;
  UPDATE pg_auth_members SET member = wanted WHERE member = role;
EXCEPTION WHEN unique_violation OR lock_not_available THEN
  RAISE LOG 'role % has a different OID on this node than on the origin node', role;
END $$;
REVOKE ALL ON FUNCTION allwrite.adopt_role_oid(regrole, oid) FROM PUBLIC;
