/**
 * A temporary verifier lets the agents log in as a role whose password they do not know (ADR 96).
 *
 * Its salt consists of a nonce of 16 bytes and the role's real verifier, encrypted. Its keys are derived from that salt
 * and allwrite.secret, which proxies cannot read. Clients are always checked against the real verifier.
 *
 * Its iteration count is 1 if it must be restored soon. It is 2 for a role that logs in by certificate or LDAP, which
 * keeps it until its password is set again (ADR 33).
 */

-- side: 'client' or 'server'. salt: in base64.
CREATE OR REPLACE FUNCTION allwrite.temporary_key(side text, salt text) RETURNS bytea
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.hmac_sha256(s.sha256, concat_ws(' ', 'temporary verifier', side, salt)) FROM allwrite.secret s
$$;

DROP FUNCTION IF EXISTS allwrite.temporary_verifier(text);
CREATE OR REPLACE FUNCTION allwrite.agent_verifier(salt text, is_kept boolean) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('SCRAM-SHA-256$%s:%s$%s:%s', CASE WHEN is_kept THEN 2 ELSE 1 END, salt,
                encode(sha256(allwrite.temporary_key('client', salt)), 'base64'),
                encode(allwrite.temporary_key('server', salt), 'base64'))
$$;

-- Returns NULL unless the verifier is a temporary one. The iteration count rules out most others without a hash.
CREATE OR REPLACE FUNCTION allwrite.temporary_salt(verifier text) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE salt CONSTANT text := substring(verifier FROM '^SCRAM-SHA-256[$][12]:([^$]+)');
BEGIN
  RETURN CASE WHEN verifier = allwrite.agent_verifier(salt, verifier ^@ 'SCRAM-SHA-256$2:') THEN salt END;
END $$;

CREATE OR REPLACE FUNCTION allwrite.real_verifier(stored text) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE salt CONSTANT bytea := decode(allwrite.temporary_salt(stored), 'base64');
BEGIN
  IF salt IS NULL THEN RETURN stored; END IF;
  RETURN nullif(
    convert_from(allwrite.crypt_secret(substr(salt, 17), encode(substr(salt, 1, 16), 'hex')::uuid), 'UTF8'), '');
END $$;

-- Changes a role's verifier. An error's context would quote the command, so the error is raised again without it.
CREATE OR REPLACE FUNCTION allwrite.set_verifier(name text, verifier text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  EXECUTE format('ALTER ROLE %I PASSWORD %L', name, verifier);
EXCEPTION WHEN OTHERS OR query_canceled THEN
  RAISE EXCEPTION USING MESSAGE = SQLERRM, ERRCODE = SQLSTATE;
END $$;

-- The lock keeps this function and the next from overwriting a concurrent password change on this node. A change on
-- another node conflicts with them in certification.
DROP FUNCTION IF EXISTS allwrite.set_temporary_verifier(oid);
CREATE OR REPLACE FUNCTION allwrite.set_agent_verifier(role oid, is_kept boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE nonce CONSTANT uuid := gen_random_uuid(); target record; salt bytea;
BEGIN
  LOCK TABLE pg_authid IN SHARE ROW EXCLUSIVE MODE;
  SELECT r.rolname, coalesce(r.rolpassword, '') AS verifier INTO target FROM pg_authid r
   WHERE r.oid = role AND r.rolcanlogin AND r.rolname NOT IN ('allwrite', '@proxyRole@');
  IF NOT FOUND OR allwrite.temporary_salt(target.verifier) IS NOT NULL THEN RETURN; END IF;
  -- Such a long verifier comes from another cluster's agents. No password matches it, and it would not fit.
  IF is_kept AND length(target.verifier) > 256 THEN target.verifier := ''; END IF;
  salt := uuid_send(nonce) || allwrite.crypt_secret(convert_to(target.verifier, 'UTF8'), nonce);
  PERFORM allwrite.set_verifier(
    target.rolname, allwrite.agent_verifier(replace(encode(salt, 'base64'), E'\n', ''), is_kept));
END $$;

CREATE OR REPLACE FUNCTION allwrite.restore_verifiers() RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE target record;
BEGIN
  LOCK TABLE pg_authid IN SHARE ROW EXCLUSIVE MODE;
  FOR target IN SELECT * FROM pg_authid r
    WHERE r.rolpassword ^@ 'SCRAM-SHA-256$1:' AND allwrite.temporary_salt(r.rolpassword) IS NOT NULL
  LOOP
    PERFORM allwrite.set_verifier(target.rolname, allwrite.real_verifier(target.rolpassword));
  END LOOP;
END $$;

REVOKE ALL ON FUNCTION allwrite.temporary_key(text, text), allwrite.agent_verifier(text, boolean),
  allwrite.temporary_salt(text), allwrite.real_verifier(text), allwrite.set_agent_verifier(oid, boolean),
  allwrite.restore_verifiers(), allwrite.set_verifier(text, text) FROM PUBLIC;
