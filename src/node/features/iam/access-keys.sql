/**
 * The cluster's access keys. They are replicated rows in the first database, so the journal and backups contain them.
 *
 * Signature Version 4 needs the secret itself, not a hash. The rows also reach change data capture, so the secret is
 * encrypted with a key from `allwrite.secret`, which is never in a change stream or a dump.
 */

CREATE TABLE IF NOT EXISTS allwrite.access_key (
  id text PRIMARY KEY,
  name text NOT NULL UNIQUE,
  policy jsonb NOT NULL,
  created timestamptz NOT NULL,
  nonce uuid NOT NULL,
  encrypted_secret bytea NOT NULL
);
REVOKE ALL ON allwrite.access_key FROM PUBLIC;
-- Without a policy, this keeps out the members of pg_read_all_data and pg_write_all_data.
ALTER TABLE allwrite.access_key ENABLE ROW LEVEL SECURITY;

CREATE OR REPLACE VIEW allwrite.access_keys WITH (security_invoker) AS
  SELECT k.id AS access_key_id, k.name, k.policy, k.created FROM allwrite.access_key k;
REVOKE ALL ON allwrite.access_keys FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.require_key_administrator() RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.rolname = current_user) THEN
    RAISE EXCEPTION 'must be superuser to manage access keys' USING ERRCODE = '42501';
  ELSIF current_database() <> 'postgres' THEN
    RAISE EXCEPTION 'access keys can be managed only in database "postgres"' USING ERRCODE = '0A000',
      HINT = 'Connect to database "postgres". Its access keys are valid for all databases.';
  END IF;
END $$;

-- Returns the reason why src/aws/policy.ts would reject the document, or NULL. That parser runs at each use of a key and
-- fails closed, so this function only reports a mistake early.
CREATE OR REPLACE FUNCTION allwrite.policy_problem(policy jsonb) RETURNS text
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE statement jsonb; element text; patterns jsonb; pattern jsonb;
BEGIN
  IF jsonb_typeof(policy) IS DISTINCT FROM 'object' OR NOT policy ? 'Statement' THEN RETURN 'The policy must be an object with the element "Statement".'; END IF;
  IF length(policy::text) > 10240 THEN RETURN 'The policy is longer than 10240 characters.'; END IF;
  SELECT k INTO element FROM jsonb_object_keys(policy - '{Version,Id,Statement}'::text[]) k;
  IF FOUND THEN RETURN format('The element "%s" is not supported.', element); END IF;
  FOR statement IN SELECT jsonb_array_elements('[]'::jsonb || (policy->'Statement')) LOOP
    IF jsonb_typeof(statement) <> 'object' THEN RETURN 'Each statement must be an object.'; END IF;
    SELECT k INTO element FROM jsonb_object_keys(statement - '{Sid,Effect,Action,Resource}'::text[]) k;
    IF FOUND THEN RETURN format('The element "%s" is not supported.', element); END IF;
    IF coalesce(statement->>'Effect', '') NOT IN ('Allow', 'Deny') THEN RETURN '"Effect" must be "Allow" or "Deny".'; END IF;
    FOREACH element IN ARRAY '{Action,Resource}'::text[] LOOP
      patterns := '[]'::jsonb || coalesce(statement->element, '[]');
      IF patterns = '[]' THEN RETURN format('Each statement must have at least one "%s".', element); END IF;
      FOR pattern IN SELECT jsonb_array_elements(patterns) LOOP
        IF jsonb_typeof(pattern) <> 'string' THEN RETURN format('"%s" must be a string or a list of strings.', element);
        ELSIF element = 'Action' AND pattern #>> '{}' !~ '^(\*|[A-Za-z0-9*?-]+:[A-Za-z0-9*?]+)$' THEN RETURN '"Action" must be "*" or have the form "service:Action".';
        ELSIF element = 'Resource' AND pattern #>> '{}' !~ '^(\*$|arn:)' THEN RETURN '"Resource" must be "*" or an ARN.';
        ELSIF strpos(pattern #>> '{}', '${') > 0 THEN RETURN 'Policy variables are not supported.';
        END IF;
      END LOOP;
    END LOOP;
  END LOOP;
  RETURN NULL;
END $$;

-- Creates a key and returns it. This is the only time that the secret is shown. `id` and `secret` import an existing key.
CREATE OR REPLACE FUNCTION allwrite.create_access_key(
  name text, policy jsonb, id text DEFAULT NULL, secret text DEFAULT NULL, OUT access_key_id text, OUT secret_access_key text
) LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE problem CONSTANT text := allwrite.policy_problem(policy); nonce CONSTANT uuid := gen_random_uuid();
BEGIN
  PERFORM allwrite.require_key_administrator();
  IF coalesce(name, '') !~ '^[A-Za-z0-9_+=,.@-]{1,64}$' THEN
    RAISE EXCEPTION 'invalid access key name' USING ERRCODE = '22023', HINT = 'Use at most 64 letters, digits and the characters _+=,.@-.';
  ELSIF problem IS NOT NULL THEN
    RAISE EXCEPTION 'invalid policy' USING ERRCODE = '22023', DETAIL = problem;
  ELSIF num_nulls(id, secret) = 1 THEN
    RAISE EXCEPTION 'an imported access key needs both its ID and its secret' USING ERRCODE = '22023';
  ELSIF id !~ '^[A-Za-z0-9_.-]{3,128}$' THEN
    RAISE EXCEPTION 'invalid access key ID' USING ERRCODE = '22023', HINT = 'Use 3 to 128 letters, digits and the characters _.-.';
  ELSIF secret !~ '^[ -~]{8,128}$' THEN
    RAISE EXCEPTION 'invalid secret access key' USING ERRCODE = '22023', HINT = 'Use 8 to 128 printable ASCII characters.';
  ELSIF (SELECT count(*) FROM allwrite.access_key) >= @accessKeysMax@ THEN
    RAISE EXCEPTION 'a cluster can have at most @accessKeysMax@ access keys' USING ERRCODE = '53400';
  ELSIF EXISTS (SELECT FROM allwrite.access_key k WHERE k.name = name) THEN
    RAISE EXCEPTION 'access key "%" already exists', name USING ERRCODE = '42710';
  ELSIF EXISTS (SELECT FROM allwrite.access_key k WHERE k.id = id) THEN
    RAISE EXCEPTION 'an access key with this ID already exists' USING ERRCODE = '42710';
  END IF;
  -- gen_random_uuid() uses the strong random source. Two UUIDs have 244 random bits.
  access_key_id := coalesce(id, 'AWAK' || upper(left(encode(sha256(uuid_send(gen_random_uuid())), 'hex'), 16)));
  secret_access_key := coalesce(secret, left(encode(sha256(uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid())), 'base64'), 40));
  INSERT INTO allwrite.access_key
  VALUES (access_key_id, name, policy, now(), nonce, allwrite.crypt_secret(convert_to(secret_access_key, 'UTF8'), nonce));
END $$;

CREATE OR REPLACE FUNCTION allwrite.drop_access_key(id text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.require_key_administrator();
  DELETE FROM allwrite.access_key k WHERE k.id = $1;
  -- The message does not repeat the argument, which may be a secret that was passed by mistake.
  IF NOT FOUND THEN
    RAISE EXCEPTION 'access key does not exist' USING ERRCODE = '42704', HINT = 'The view allwrite.access_keys lists the keys.';
  END IF;
END $$;

REVOKE ALL ON FUNCTION
  allwrite.require_key_administrator(), allwrite.policy_problem(jsonb), allwrite.create_access_key(text, jsonb, text, text),
  allwrite.drop_access_key(text) FROM PUBLIC;
