/**
 * A sync selects the rows whose xmin is above a watermark, which it has stored after its last run (watermarks.ts). The
 * servers' transaction IDs are far apart (ADR 115). A watermark from a server with lower IDs only repeats rows. One
 * from a server with higher IDs would miss them all, but it lies in this server's future.
 */

-- It is VOLATILE, so that the planner does not call it for an estimate.
CREATE OR REPLACE FUNCTION allwrite.reject_watermark() RETURNS boolean
LANGUAGE plpgsql VOLATILE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'xmin is compared with a transaction ID that this node has not reached'
    USING ERRCODE = 'object_not_in_prerequisite_state',
          DETAIL = 'The value was probably read on another node, so the query would miss changed rows.',
          HINT = 'Read all rows again, and continue from a new watermark.';
END $$;

-- These run for each row, and the planner inlines them. age() counts from the transaction's own ID if it has one, so
-- they tolerate some later transactions.
CREATE OR REPLACE FUNCTION allwrite.watermark_age(value anyelement) RETURNS anyelement
LANGUAGE sql VOLATILE PARALLEL RESTRICTED AS $$
  SELECT CASE WHEN CASE WHEN $1 OPERATOR(pg_catalog.<) -10000 THEN allwrite.reject_watermark() END THEN NULL ELSE $1 END
$$;

-- The lower 32 bits of the server's next transaction ID.
CREATE OR REPLACE FUNCTION allwrite.current_xmin() RETURNS bigint
LANGUAGE sql STABLE PARALLEL RESTRICTED RETURN (age('3'::xid)::bigint + 3) & 4294967295;

-- A value that is 2^31 or more ahead is from before a wraparound.
CREATE OR REPLACE FUNCTION allwrite.watermark(value anyelement) RETURNS anyelement
LANGUAGE sql VOLATILE PARALLEL RESTRICTED AS $$
  SELECT CASE WHEN CASE WHEN ($1 OPERATOR(pg_catalog.-) allwrite.current_xmin()) BETWEEN 10000 AND 2147483647
    THEN allwrite.reject_watermark() END THEN NULL ELSE $1 END
$$;
