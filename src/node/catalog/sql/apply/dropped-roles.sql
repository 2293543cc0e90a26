/**
 * An aclitem in a user's table may name a role that has since been dropped. PostgreSQL prints that role's OID, but parses only names. If a
 * row fails, the applier therefore gives the type this input function for its next attempt (apply/sql-applier/check-bypass.ts).
 *
 * An aclitem has the same size as a uuid: four bytes for each of the two roles, and eight for the privileges.
 */

CREATE OR REPLACE FUNCTION allwrite.aclitem_bytes(aclitem) RETURNS bytea LANGUAGE internal IMMUTABLE STRICT AS 'uuid_send';
CREATE OR REPLACE FUNCTION allwrite.aclitem_of_hex(cstring) RETURNS aclitem LANGUAGE internal IMMUTABLE STRICT AS 'uuid_in';

-- Returns the OID of a role as aclitemout() prints it. An empty name is PUBLIC.
CREATE OR REPLACE FUNCTION allwrite.printed_role(name text) RETURNS oid
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN name = '' THEN 0::oid
              ELSE coalesce((SELECT r.oid FROM pg_roles r WHERE r.rolname = CASE WHEN starts_with(name, '"') THEN (parse_ident(name))[1] ELSE name END), substring(name, '^\d+$')::oid) END
$$;

CREATE OR REPLACE FUNCTION allwrite.aclitem_in(value allwrite.printed, type oid, modifier integer) RETURNS aclitem
LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.aclitem_of_hex(textout(encode(
           substr(allwrite.aclitem_bytes(makeaclitem(allwrite.printed_role(part[1]), allwrite.printed_role(part[3]), 'SELECT', false)), 1, 8)
           || substr(allwrite.aclitem_bytes(aclitemin(textout(concat('=', part[2], '/allwrite')))), 9), 'hex')))
    FROM regexp_match(value::text, '^("(?:[^"]|"")*"|[^"=]*)=([^/]*)/(.+)$') part
$$;
REVOKE ALL ON FUNCTION allwrite.aclitem_bytes, allwrite.aclitem_of_hex, allwrite.printed_role, allwrite.aclitem_in FROM PUBLIC;
