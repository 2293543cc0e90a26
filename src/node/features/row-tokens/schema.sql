/**
 * Cluster-wide replacements for a row's `xmin` and `ctid` (statement.ts). Both are hashes of the row's text form,
 * computed under fixed settings, so they are the same on every node and in every session. All functions run with the
 * caller's privileges.
 *
 * - The version changes when the row's values change. Rows with equal values have the same version, which is harmless,
 *   because the client read the same values. Different rows collide with a probability of one in four billion.
 * - The locator is needed only if no key distinguishes the rows. Equal rows share a locator, and a lookup returns one
 *   of them, so each can be deleted in turn. A table with a primary key keeps the server's own ctid values.
 */

CREATE OR REPLACE FUNCTION allwrite.row_version(value anyelement) RETURNS xid
LANGUAGE sql STABLE COST 1000 SET search_path = pg_catalog, pg_temp @setExact@ AS $$
  SELECT (3 + (hashtextextended(value::text, 0) & 4294967295) % 4294967290)::text::xid
$$;

CREATE OR REPLACE FUNCTION allwrite.is_keyless(relation regclass) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND i.indisprimary)
$$;

-- No row has such a ctid, and no range of blocks has it as a bound.
CREATE OR REPLACE FUNCTION allwrite.is_locator(place tid) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT place >= '(16777216,0)' AND (place::text::point)[1] BETWEEN 2048 AND 65534
     AND (place::text::point)[0] NOT IN (2147483647, 4294967294, 4294967295)
$$;

CREATE OR REPLACE FUNCTION allwrite.place_by_value(value anyelement) RETURNS tid
LANGUAGE sql STABLE COST 1000 SET search_path = pg_catalog, pg_temp @setExact@ AS $$
  SELECT format('(%s,%s)', block + 16777216 * (block < 16777216)::int, item + 2048 * (item < 2048)::int)::tid
    FROM hashtextextended(value::text, 0) h,
         LATERAL (VALUES (h >> 32 & 4294967295, least(h & 65535, 65534))) part (block, item)
$$;

CREATE OR REPLACE FUNCTION allwrite.row_place(relation regclass, place tid, value anyelement) RETURNS tid
LANGUAGE sql STABLE COST 1000 SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN allwrite.is_keyless(relation) THEN allwrite.place_by_value(value) ELSE place END
$$;

-- Translates locators that were returned to a client into the ctids of those rows on this server.
-- Other values stay as they are.
CREATE OR REPLACE FUNCTION allwrite.place_here(relation regclass, told tid[]) RETURNS tid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE found tid[];
BEGIN
  IF NOT EXISTS (SELECT FROM unnest(told) place WHERE allwrite.is_locator(place)) THEN RETURN told; END IF;
  EXECUTE format('WITH told AS (SELECT place, row_number() OVER (PARTITION BY place) AS nth FROM unnest($1) place),
      here AS (SELECT at, place, row_number() OVER (PARTITION BY place) AS nth
                 FROM (SELECT r.ctid AS at, allwrite.place_by_value(r.*) AS place FROM %s r OFFSET 0) r WHERE place = ANY ($1))
    SELECT array_agg(coalesce(here.at, place)) FROM told LEFT JOIN here USING (place, nth)', relation)
    INTO found USING told;
  RETURN found;
END $$;

CREATE OR REPLACE FUNCTION allwrite.place_here(relation regclass, told tid) RETURNS tid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT (allwrite.place_here(relation, ARRAY[told]))[1]
$$;

-- For comparisons with ctid::text, whose other operand may be any text. Appends the ctids of the locators.
CREATE OR REPLACE FUNCTION allwrite.place_text_here(relation regclass, told text[]) RETURNS text[]
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
  SELECT told || allwrite.place_here(relation, ARRAY(
    SELECT one::tid FROM unnest(told) one
     WHERE CASE WHEN pg_input_is_valid(one, 'tid') THEN allwrite.is_locator(one::tid) END))::text[]
$$;

CREATE OR REPLACE FUNCTION allwrite.place_text_here(relation regclass, told text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce((allwrite.place_text_here(relation, ARRAY[told]))[2], told)
$$;

-- Equal rows share a locator, so it has no position among the rows.
CREATE OR REPLACE FUNCTION allwrite.range_bound(relation regclass, place tid) RETURNS tid
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.is_locator(place) AND allwrite.is_keyless(relation) THEN
    RAISE EXCEPTION 'a selected ctid of table % can be compared only for equality', relation USING ERRCODE = '0A000',
      HINT = 'Give the table a primary key, or select the value with the condition ctid > ''(0,0)''.';
  END IF;
  RETURN place;
END $$;
