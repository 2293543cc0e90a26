/** Encrypts access keys and verifiers with a key from `allwrite.secret`. */

CREATE OR REPLACE FUNCTION allwrite.xor_bytes(data bytea, pad bytea) RETURNS bytea
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  FOR i IN 0 .. length(data) - 1 LOOP
    data := set_byte(data, i, get_byte(data, i) # get_byte(pad, i));
  END LOOP;
  RETURN data;
END $$;

-- RFC 2104. pgcrypto may not be installed.
CREATE OR REPLACE FUNCTION allwrite.hmac_sha256(key bytea, message text) RETURNS bytea
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  block CONSTANT bytea := substr(CASE WHEN length(key) > 64 THEN sha256(key) ELSE key END || decode(repeat('00', 64), 'hex'), 1, 64);
BEGIN
  RETURN sha256(allwrite.xor_bytes(block, decode(repeat('5c', 64), 'hex'))
             || sha256(allwrite.xor_bytes(block, decode(repeat('36', 64), 'hex')) || convert_to(message, 'UTF8')));
END $$;

-- Encrypts or decrypts a secret, with HMAC in counter mode.
CREATE OR REPLACE FUNCTION allwrite.crypt_secret(data bytea, nonce uuid) RETURNS bytea
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE key bytea; pad bytea := '';
BEGIN
  SELECT s.sha256 INTO STRICT key FROM allwrite.secret s;
  WHILE length(pad) < length(data) LOOP
    pad := pad || allwrite.hmac_sha256(key, concat_ws(' ', 'access key', nonce, length(pad)));
  END LOOP;
  RETURN allwrite.xor_bytes(data, pad);
END $$;

REVOKE ALL ON FUNCTION allwrite.xor_bytes(bytea, bytea), allwrite.hmac_sha256(bytea, text),
  allwrite.crypt_secret(bytea, uuid) FROM PUBLIC;
