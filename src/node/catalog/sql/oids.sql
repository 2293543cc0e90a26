/**
 * Tables, types and functions have the same OIDs at all nodes. Drivers remember a type by its OID for all connections to a database, audit triggers store
 * `tg_relid`, and queues lock a table's OID: at another node each of these would mean something else.
 *
 * PostgreSQL takes OIDs from a counter that only goes up, and nobody can choose one. So the home of a command first goes ahead of where others may be, and says
 * with which OID the command has begun; they go up to there before they repeat it, and come to the same. What else takes OIDs (temporary tables, long values)
 * is the lead's to cover: a node that is further ahead already gives another one, and says so in its server's log.
 *
 * - A transaction's first command goes ahead by 1024: a few hundred temporary tables at another node; 2 ms. Later ones keep a little distance, 16.
 * - Behind another schema change it is less: the nodes were together then, and need time to part. So it is 64, and 5 for each ms.
 * - A node that is 500,000 behind or more stays there: a second would be lost for all that follows.
 * - pg_nextoid() is called a thousand times in a row: it is no function of ours. It looks each OID up in a catalog, so it is given one that is empty as a rule.
 */

DROP FUNCTION IF EXISTS allwrite.next_oid();

-- When this node has last gone ahead, or gone to where another one was: Unix time, ms. A crash forgets it.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.oids_met;
REVOKE ALL ON SEQUENCE allwrite.oids_met FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.note_oids_met() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.raw_setval('allwrite.oids_met', (extract(epoch FROM clock_timestamp()) * 1000)::bigint, true)
$$;
REVOKE ALL ON FUNCTION allwrite.note_oids_met() FROM PUBLIC;

-- How far to go. A clock that was set back says nothing.
CREATE OR REPLACE FUNCTION allwrite.oid_lead() RETURNS integer
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN passed BETWEEN 0 AND 1024 THEN least(1024, 64 + 5 * passed) ELSE 1024 END::integer
    FROM (SELECT extract(epoch FROM clock_timestamp()) * 1000 - last_value AS passed FROM allwrite.oids_met) m
$$;
REVOKE ALL ON FUNCTION allwrite.oid_lead() FROM PUBLIC;

-- In front of a command that makes something.
CREATE OR REPLACE FUNCTION allwrite.lead_oids() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE is_first boolean := coalesce(current_setting('allwrite.led_oid', true), '') = '';
BEGIN
  -- Only for event triggers: this raises 39P03 if a user calls it.
  PERFORM count(*) FROM pg_event_trigger_ddl_commands();
  PERFORM set_config('allwrite.led_oid', (SELECT max(pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')::oid::bigint)::text FROM generate_series(1,
    CASE WHEN is_first THEN allwrite.oid_lead() ELSE 16 END)), true);
  IF is_first THEN PERFORM allwrite.note_oids_met(); END IF;
END $$;

-- Relations that this transaction has made with a higher OID, in the order in which it made them.
CREATE OR REPLACE FUNCTION allwrite.made_behind(led oid) RETURNS TABLE (relation oid, relname name)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  SELECT c.oid, c.relname FROM pg_class c
   WHERE c.oid > led AND c.relnamespace <> 'pg_toast'::regnamespace AND allwrite.own_write(c.xmin) ORDER BY c.oid
$$;
REVOKE ALL ON FUNCTION allwrite.made_behind(oid) FROM PUBLIC;

-- How many relations, types and functions this transaction has made from that OID on, and the sum of their OIDs.
CREATE OR REPLACE FUNCTION allwrite.oids_from(first oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
  SELECT concat(count(*), ' ', sum(made.oid::bigint)) FROM (
    SELECT c.oid, c.xmin FROM pg_class c WHERE c.oid >= first AND c.relnamespace <> 'pg_toast'::regnamespace
    UNION ALL SELECT t.oid, t.xmin FROM pg_type t WHERE t.oid >= first
    UNION ALL SELECT p.oid, p.xmin FROM pg_proc p WHERE p.oid >= first) made
   WHERE allwrite.own_write(made.xmin)
$$;
REVOKE ALL ON FUNCTION allwrite.oids_from(oid) FROM PUBLIC;

-- Behind it: the first OID that it has taken, for the settings under which others repeat it. What ALTER TABLE has made, an index as a rule, is not told:
-- that came next, unless another session was quicker.
CREATE OR REPLACE FUNCTION allwrite.first_oid() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE led oid := nullif(nullif(current_setting('allwrite.led_oid', true), ''), '0'); first oid;
BEGIN
  IF led IS NULL THEN RETURN '{}'; END IF;
  SELECT coalesce(min(o)::bigint, led::bigint + 1) INTO first FROM pg_event_trigger_ddl_commands() c,
         unnest(c.objid || (SELECT ARRAY[t.typarray, t.typrelid] FROM pg_type t WHERE c.classid = 'pg_type'::regclass AND t.oid = c.objid)) o
   WHERE o > led;
  RETURN jsonb_strip_nulls(jsonb_build_object('allwrite.first_oid', first::text, 'allwrite.oids', allwrite.oids_from(first),
    'allwrite.made', (SELECT json_agg(relname)::text FROM allwrite.made_behind(led))));
END $$;
REVOKE ALL ON FUNCTION allwrite.first_oid() FROM PUBLIC;

-- At other nodes, before it is repeated.
CREATE OR REPLACE FUNCTION allwrite.reach_oid(first bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE at bigint := pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')::oid::bigint;
BEGIN
  IF at < first - 1 AND first - at < 500000 THEN
    PERFORM count(pg_nextoid('pg_transform', 'oid', 'pg_transform_oid_index')) FROM generate_series(at + 1, first - 1);
  END IF;
  PERFORM allwrite.note_oids_met();
END $$;
REVOKE ALL ON FUNCTION allwrite.reach_oid(bigint) FROM PUBLIC;

-- Behind it. To have begun alike is not enough: any session may take an OID in the middle of a command, here or at home, as ANALYZE does for long values.
CREATE OR REPLACE FUNCTION allwrite.compare_oids(first oid, at_home text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF allwrite.oids_from(first) <> at_home THEN RAISE LOG 'a new object has another OID here than at its home, where the first is %', first; END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.compare_oids(oid, text) FROM PUBLIC;

-- Behind it too. For what a command names no name for, a serial column's sequence or an index, PostgreSQL takes one that nobody has, not even a transaction that is
-- open at this server and will lose. Giving it home's name waits for that one's end, and so brings it about (blockers.ts).
CREATE OR REPLACE FUNCTION allwrite.name_as_at_home(first oid, names text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE made record;
BEGIN
  -- By what is missing on either side: what ALTER TABLE makes anew comes in another order.
  FOR made IN
    WITH here AS MATERIALIZED (SELECT relation, relname::text FROM allwrite.made_behind((first::bigint - 1)::oid))
    SELECT h.relation::regclass, w.name
      FROM (SELECT relation, row_number() OVER (ORDER BY relation) AS nth FROM here WHERE relname <> ALL (names)) h
      JOIN (SELECT name, row_number() OVER (ORDER BY place) AS nth FROM unnest(names) WITH ORDINALITY AS n (name, place)
             WHERE name NOT IN (SELECT relname FROM here)) w USING (nth) ORDER BY nth LOOP
    EXECUTE format('ALTER TABLE %s RENAME TO %I', made.relation, made.name);
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.name_as_at_home(oid, text[]) FROM PUBLIC;
