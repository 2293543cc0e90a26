/** What a pool needs to continue a listener on another node (missed.ts, proxy/pool/carried/listens.ts). */

CREATE OR REPLACE FUNCTION pg_catalog.pg_listening_channels() RETURNS SETOF text
LANGUAGE sql STABLE STRICT PARALLEL RESTRICTED ROWS 10 AS $$
  SELECT channel FROM allwrite.raw_pg_listening_channels() channel WHERE channel OPERATOR(pg_catalog.<>) '@markChannel@'
$$;
GRANT EXECUTE ON FUNCTION allwrite.raw_pg_listening_channels() TO PUBLIC;

-- Returns the notifications between two marks in their order, on the given channels or on all if that is NULL.
-- Names and payloads are hexadecimal, in the given encoding.
CREATE OR REPLACE FUNCTION allwrite.notifications_between(first text, last text, encoding name, channels text[])
RETURNS TABLE (channel text, payload text) LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
  SELECT encode(convert_to(n ->> 0, encoding), 'hex'), encode(convert_to(n ->> 1, encoding), 'hex')
    FROM json_array_elements(allwrite.ask_cluster(concat_ws(' ', '@request@', first, last))) n
   WHERE channels IS NULL
      OR n ->> 0 = ANY (ARRAY(SELECT convert_from(decode(c, 'hex'), encoding) FROM unnest(channels) c))
$$;
