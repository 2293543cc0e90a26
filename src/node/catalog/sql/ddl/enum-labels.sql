/**
 * Gives the labels of an enum the same OIDs on all nodes. A value is stored as its label's OID, and hash partitioning hashes that OID, so
 * a node with other OIDs would look for a row in the wrong partition.
 *
 * Unlike those of other objects (oids.sql), these OIDs can be chosen: they need to be unique only within pg_enum, and nothing refers to a
 * label until the command has ended. The other nodes therefore replace theirs by the origin's.
 */

CREATE OR REPLACE FUNCTION allwrite.label_oids(enum oid) RETURNS oid[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT e.oid FROM pg_enum e WHERE e.enumtypid = enum ORDER BY e.enumsortorder)
$$;

-- Called after CREATE TYPE and ALTER TYPE. Returns no row unless the command has written labels.
-- settings: for the replay on other nodes.
-- objects: a name for each label's OID, so that two commands conflict if they have taken the same one on different nodes.
CREATE OR REPLACE FUNCTION allwrite.written_labels() RETURNS TABLE (settings jsonb, objects text[])
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT jsonb_build_object('allwrite.enum', e.enumtypid::regtype::text, 'allwrite.label_oids', allwrite.label_oids(e.enumtypid)::text),
         array_agg(concat('allwrite.label_', e.oid))
    FROM (SELECT allwrite.last_checkpoint() AS since OFFSET 0) s, pg_event_trigger_ddl_commands() c JOIN pg_enum e ON e.enumtypid = c.objid
   WHERE c.classid = 'pg_type'::regclass AND allwrite.written_after(e.xmin, e.cmin, s.since)
   GROUP BY e.enumtypid
$$;
REVOKE ALL ON FUNCTION allwrite.written_labels() FROM PUBLIC;

-- Called on the other nodes after the replay. before: the labels before it. wanted: the origin's, in their sort order.
CREATE OR REPLACE FUNCTION allwrite.adopt_label_oids(enum regtype, before oid[], wanted oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE here oid[] := allwrite.label_oids(enum); labels pg_enum[];
BEGIN
  IF here = wanted THEN RETURN; END IF;
  -- Labels of an earlier release or of an extension may differ already. PostgreSQL sorts even OIDs by their value, so they must not be mixed.
  IF EXISTS (SELECT FROM unnest(here, wanted) AS l (own, origin) WHERE own = ANY (before) AND own <> origin)
     OR EXISTS (SELECT FROM pg_enum e WHERE e.oid = ANY (wanted) AND e.enumtypid <> enum) THEN
    RAISE LOG 'the labels of enum % have different OIDs on this node than on the origin node', enum;
    RETURN;
  END IF;
  WITH gone AS (DELETE FROM pg_enum e WHERE e.oid = ANY (here) AND e.oid <> ALL (before) RETURNING e) SELECT array_agg(gone.e) INTO labels FROM gone;
  INSERT INTO pg_enum SELECT l.origin, e.enumtypid, e.enumsortorder, e.enumlabel FROM unnest(labels) e JOIN unnest(here, wanted) AS l (own, origin) ON l.own = e.oid;
END $$;
REVOKE ALL ON FUNCTION allwrite.adopt_label_oids(regtype, oid[], oid[]) FROM PUBLIC;
