/** Reads and sets the password verifiers of roles. */

DROP FUNCTION IF EXISTS allwrite.set_temporary_verifier(oid), allwrite.restore_verifiers(),
  allwrite.temporary_salt(text), allwrite.temporary_verifier(text), allwrite.temporary_key(text, text);

-- Agents of release 0.5.0 give a role a temporary verifier during some logins, so a backup or a rolling upgrade can
-- contain one. Its salt consists of a nonce of 16 bytes and the real verifier, encrypted.
CREATE OR REPLACE FUNCTION allwrite.real_verifier(stored text) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE salt CONSTANT text := substring(stored FROM '^SCRAM-SHA-256[$]1:([^$]+)'); bytes bytea;
BEGIN
  IF salt IS NULL OR NOT EXISTS (SELECT FROM allwrite.secret s WHERE split_part(stored, ':', 3)
    = encode(allwrite.hmac_sha256(s.sha256, 'temporary verifier server ' || salt), 'base64'))
  THEN RETURN stored; END IF;
  bytes := decode(salt, 'base64');
  RETURN nullif(
    convert_from(allwrite.crypt_secret(substr(bytes, 17), encode(substr(bytes, 1, 16), 'hex')::uuid), 'UTF8'), '');
END $$;

-- Changes a role's verifier. An error's context would quote the command, so the error is raised again without it.
CREATE OR REPLACE FUNCTION allwrite.set_verifier(name text, verifier text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  EXECUTE format('ALTER ROLE %I PASSWORD %L', name, verifier);
EXCEPTION WHEN OTHERS OR query_canceled THEN
  RAISE EXCEPTION USING MESSAGE = SQLERRM, ERRCODE = SQLSTATE;
END $$;

REVOKE ALL ON FUNCTION allwrite.real_verifier(text), allwrite.set_verifier(text, text) FROM PUBLIC;
