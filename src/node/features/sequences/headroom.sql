/**
 * Gives an inserting statement the next range before the current one runs out, in the middle of the statement (ADR 10).
 * nextval cannot be made to wait, and an identity column calls no SQL function at all. A table whose columns use
 * sequences therefore has a trigger that checks the headroom every few values and makes an upcall if it is low
 * (headroom.ts).
 *
 * This is best effort. If the trigger does not fire or the upcall is denied, the range runs out with 2200H.
 */

-- Refreshes the backend's cached bounds. A backend processes catalog invalidations when it acquires a lock that it does
-- not hold yet, so this locks a relation that does not exist.
CREATE OR REPLACE FUNCTION allwrite.see_bounds() RETURNS bigint
LANGUAGE sql VOLATILE RETURN pg_catalog.pg_relation_size(1::pg_catalog.regclass, 'main');

-- Returns once there is headroom for a few more rows per session, or when no more values are available. Any user may
-- call it, because it leases only what allocating values would lease.
CREATE OR REPLACE FUNCTION allwrite.make_room(target oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reserve_max CONSTANT integer := 128;
  reserve_min CONSTANT integer := 8;
  -- The bounds that nextval uses in this backend, regardless of the snapshot.
  seen record := pg_sequence_parameters(target);
  bound bigint := CASE WHEN seen.increment > 0 THEN seen.maximum_value ELSE seen.minimum_value END;
  draws numeric := div(bound::numeric - allwrite.raw_pg_sequence_last_value(target), seen.increment::numeric * seen.cache_size);
  size numeric; refused text;
BEGIN
  IF draws IS NULL OR draws > reserve_max OR session_user = 'allwrite' THEN RETURN; END IF;
  refused := coalesce(current_setting('allwrite.no_room', true), '');
  -- Skip a sequence that this transaction has altered, because the agent would wait for the transaction.
  SELECT (g.high::numeric - g.low) / seen.increment / seen.cache_size INTO size FROM allwrite.range g WHERE g.sequence = target AND NOT allwrite.own_write(g.xmin);
  -- The remaining values become a gap, so keep only a tenth of a small range in reserve.
  IF NOT FOUND OR draws > greatest(reserve_min, size / 10) OR target::text = ANY (string_to_array(refused, ' ')) THEN RETURN; END IF;
  IF NOT allwrite.ask_agent(concat_ws(' ', '@aboutRoom@', target, bound)) THEN
    PERFORM set_config('allwrite.no_room', concat_ws(' ', refused, target), true);
  END IF;
  PERFORM allwrite.see_bounds();
END $$;

-- The trigger's arguments are the table's sequences. Every allocation and every check fetches the sequence's only
-- block, so the fetch count shows, without a lock, whether this backend is allocating. The trigger runs for every row,
-- so it has no SET clause and all names are schema-qualified.
CREATE OR REPLACE FUNCTION allwrite.row_draws() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE target pg_catalog.oid;
BEGIN
  FOREACH target IN ARRAY tg_argv LOOP
    IF (pg_catalog.pg_stat_get_xact_blocks_fetched(target) OPERATOR(pg_catalog.%) 7) OPERATOR(pg_catalog.=) 1 THEN PERFORM allwrite.make_room(target); END IF;
  END LOOP;
  RETURN NEW;
END $$;

-- Returns the arguments for a table's trigger in the format of pg_trigger. Rows of a partition may use the defaults of
-- its ancestors.
CREATE OR REPLACE FUNCTION allwrite.drawn_by(relation oid, OUT count smallint, OUT arguments bytea)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE tables oid[] := relation || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(relation) a);
BEGIN
  SELECT count(*), coalesce(string_agg(textsend(s.seqrelid::text) || '\x00', '' ORDER BY s.seqrelid), '') INTO count, arguments
    FROM pg_sequence_here s
   WHERE s.seqrelid = ANY (ARRAY(
           SELECT d.objid FROM pg_depend d
            WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (tables) AND d.classid = 'pg_class'::regclass AND d.deptype = 'i'
           UNION ALL SELECT d.refobjid FROM pg_depend d
            WHERE d.classid = 'pg_attrdef'::regclass AND d.objid = ANY (ARRAY(SELECT a.oid FROM pg_attrdef a WHERE a.adrelid = ANY (tables)))
              AND d.refclassid = 'pg_class'::regclass));
END $$;
REVOKE ALL ON FUNCTION allwrite.drawn_by(oid) FROM PUBLIC;
