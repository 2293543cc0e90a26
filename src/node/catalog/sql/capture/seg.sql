/**
 * The type seg stores bounds with more digits than it prints, and has no binary format. Other nodes would therefore store other values than
 * the origin. Each node gives the type an input function that rounds a value to what is printed, as a dump and restore would.
 *
 * The functions exist before the extension does, so that they take no OIDs during DDL and do not keep it from being dropped. Their
 * signatures use timetz in place of seg, which also has 12 bytes.
 */

DO $$
BEGIN
  IF to_regproc('allwrite.seg_in') IS NOT NULL THEN RETURN; END IF;
  CREATE FUNCTION allwrite.raw_seg_in(allwrite.printed) RETURNS timetz LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'timetz_in';
  CREATE FUNCTION allwrite.raw_seg_out(timetz) RETURNS allwrite.printed LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'timetz_out';
  REVOKE ALL ON FUNCTION allwrite.raw_seg_in, allwrite.raw_seg_out FROM PUBLIC;
  CREATE FUNCTION allwrite.seg_in(value allwrite.printed, type oid, modifier integer) RETURNS timetz
    LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE SECURITY DEFINER RETURN allwrite.raw_seg_in(allwrite.raw_seg_out(allwrite.raw_seg_in(value)));
  REVOKE ALL ON FUNCTION allwrite.seg_in FROM PUBLIC;
END $$;

-- Runs after DDL and when the agent starts (settle.sql).
CREATE OR REPLACE FUNCTION allwrite.round_seg_input() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE seg record;
BEGIN
  SELECT t.oid, p.prolang, p.probin INTO seg FROM pg_type t JOIN pg_proc p ON p.oid = t.typinput
   WHERE t.typname = 'seg' AND t.typlen = 12 AND p.probin = '$libdir/seg';
  IF NOT FOUND THEN RETURN; END IF;
  UPDATE pg_proc SET prolang = seg.prolang, probin = seg.probin, prosrc = substr(proname, length('raw_') + 1)
   WHERE oid IN ('allwrite.raw_seg_in'::regproc, 'allwrite.raw_seg_out'::regproc);
  UPDATE pg_type SET typinput = 'allwrite.seg_in'::regproc WHERE oid = seg.oid;
END $$;
REVOKE ALL ON FUNCTION allwrite.round_seg_input() FROM PUBLIC;
