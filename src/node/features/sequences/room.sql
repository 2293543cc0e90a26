/**
 * Who inserts rows gets the next range before this one ends, in the middle of his statement (ADR 10). nextval can't be made to wait, and an identity column
 * calls no function at all: so a table whose columns draw has a trigger, which looks every few values how many are left, and asks the agent (room.ts).
 *
 * Only a help. Where it does not fire, or the answer is no, the range ends with 2200H.
 */

-- A backend hears of changed catalogs when it takes a lock that it has not got yet: here that of a relation that does not exist.
CREATE OR REPLACE FUNCTION allwrite.see_bounds() RETURNS bigint
LANGUAGE sql VOLATILE RETURN pg_catalog.pg_relation_size(1::pg_catalog.regclass, 'main');

-- Returns when there are values left for some more rows of each session, or when no more are to be had. Anybody may call it: it leases what drawing would.
CREATE OR REPLACE FUNCTION allwrite.make_room(target oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reserve_max CONSTANT integer := 128;
  reserve_min CONSTANT integer := 8;
  -- As nextval of this backend has them, whatever its snapshot is.
  seen record := pg_sequence_parameters(target);
  bound bigint := CASE WHEN seen.increment > 0 THEN seen.maximum_value ELSE seen.minimum_value END;
  draws numeric := div(bound::numeric - pg_sequence_last_value(target), seen.increment::numeric * seen.cache_size);
  size numeric; refused text;
BEGIN
  IF draws IS NULL OR draws > reserve_max OR session_user = 'allwrite' THEN RETURN; END IF;
  refused := coalesce(current_setting('allwrite.no_room', true), '');
  -- The agent would wait for a transaction that has altered the sequence.
  SELECT (g.high::numeric - g.low) / seen.increment / seen.cache_size INTO size FROM allwrite.range g WHERE g.sequence = target AND NOT allwrite.own_write(g.xmin);
  -- What is left becomes a gap: a tenth of a small range is enough.
  IF NOT FOUND OR draws > greatest(reserve_min, size / 10) OR target::text = ANY (string_to_array(refused, ' ')) THEN RETURN; END IF;
  IF NOT allwrite.ask_agent(concat_ws(' ', '@aboutRoom@', target, bound)) THEN
    PERFORM set_config('allwrite.no_room', concat_ws(' ', refused, target), true);
  END IF;
  PERFORM allwrite.see_bounds();
END $$;

-- Its arguments are the table's sequences. Each draw fetches the sequence's one block, and so does each look: that count tells without a lock whether this
-- backend draws at all. It runs for every row, so it has no SET clause, and all names are qualified.
CREATE OR REPLACE FUNCTION allwrite.row_draws() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE target pg_catalog.oid;
BEGIN
  FOREACH target IN ARRAY tg_argv LOOP
    IF (pg_catalog.pg_stat_get_xact_blocks_fetched(target) OPERATOR(pg_catalog.%) 7) OPERATOR(pg_catalog.=) 1 THEN PERFORM allwrite.make_room(target); END IF;
  END LOOP;
  RETURN NEW;
END $$;

-- The arguments of a table's trigger, as pg_trigger has them. A partition's rows may have the defaults of the tables above it.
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
