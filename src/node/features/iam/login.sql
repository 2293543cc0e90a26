/** The role `rds_iam`, and the functions with which nodes and proxies log in its members (login/iam/token-login.ts). */

DO $$ BEGIN
  CREATE ROLE @iamRole@;
EXCEPTION WHEN duplicate_object OR unique_violation THEN
  NULL;
END $$;

-- True for a direct member of rds_iam, and for a role that inherits from one. A grant with only ADMIN does not count:
-- PostgreSQL gives such a grant to the creator of a role, who must not lose its password by that.
-- The role postgres does not inherit the membership, because the cluster's commands need its password.
CREATE OR REPLACE FUNCTION allwrite.logs_in_by_token(name text) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  WITH RECURSIVE inherited (role) AS (
    SELECT r.oid FROM pg_authid r WHERE r.rolname = $1
    UNION SELECT m.roleid FROM pg_auth_members m JOIN inherited i ON m.member = i.role WHERE m.inherit_option AND $1 <> 'postgres')
  SELECT EXISTS (
    SELECT FROM pg_auth_members m JOIN inherited i ON m.member = i.role JOIN pg_authid g ON g.oid = m.roleid
     WHERE g.rolname = '@iamRole@' AND (m.inherit_option OR m.set_option OR NOT m.admin_option))
$$;

-- Returns an access key's name, policy and signing key, or NULL. The day must be near the present.
CREATE OR REPLACE FUNCTION allwrite.derive_signing_key(id text, day text, region text, service text) RETURNS json
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE stored allwrite.access_key; key bytea; part text;
BEGIN
  SELECT * INTO stored FROM allwrite.access_key k WHERE k.id = $1;
  IF NOT FOUND OR day NOT IN (SELECT to_char(now() AT TIME ZONE 'UTC' + d * interval '1 day', 'YYYYMMDD') FROM generate_series(-1, 1) d) THEN
    RETURN NULL;
  END IF;
  key := 'AWS4'::bytea || allwrite.crypt_secret(stored.encrypted_secret, stored.nonce);
  FOREACH part IN ARRAY ARRAY[day, region, service, 'aws4_request'] LOOP
    key := allwrite.hmac_sha256(key, part);
  END LOOP;
  RETURN json_build_object('name', stored.name, 'key', encode(key, 'hex'), 'policy', stored.policy);
END $$;

-- A proxy never gets a secret, and its signing keys are valid only for logins.
CREATE OR REPLACE FUNCTION allwrite.signing_key(id text, day text, region text) RETURNS json
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.derive_signing_key(id, day, region, 'rds-db')
$$;

DROP FUNCTION IF EXISTS allwrite.seal_verifier(text, text, text);

REVOKE ALL ON FUNCTION allwrite.logs_in_by_token(text), allwrite.signing_key(text, text, text),
  allwrite.derive_signing_key(text, text, text, text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION allwrite.logs_in_by_token(text), allwrite.signing_key(text, text, text) TO @proxyRole@;
