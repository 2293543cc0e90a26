/**
 * Transaction IDs that mean the same on all nodes. An outbox stores pg_current_xact_id() in each row, and its reader
 * reads up to pg_snapshot_xmin(pg_current_snapshot()), assuming that all rows below that are visible and no more will
 * appear. IDs from different servers are not comparable, so a transaction that asks for its ID gets a cluster-wide one:
 *
 *     upper 32 bits   a *term*: a number that belongs to one node and is larger than all earlier terms
 *     lower 32 bits   the server's own transaction ID, so that it still matches a row's xmin
 *
 * A node publishes its *open IDs* before it allocates them: all IDs that may still commit (open-ids.ts). A transaction
 * that takes an ID inserts it into transaction_commit. Both are ordinary replicated rows, so a snapshot sees the row of
 * an ID exactly if it sees that transaction's other rows. The open IDs without such a row are the transactions in
 * progress. All other IDs up to the newest term are decided, and IDs that are published later are in later terms.
 *
 * A node's low-water mark (*floor*) is its oldest term with an open ID. A node that allocates no IDs has no floor and
 * delays no reader.
 *
 * Until the first ID is requested in a database, snapshots there are the server's own.
 *
 * The first term is 232,831, which puts the IDs above those issued earlier. They have 16 digits for more than two
 * million terms, so they also sort correctly as text and are exact as floating-point numbers. The newest 10,000 terms
 * are kept. The status of older transactions can no longer be determined.
 */

CREATE TABLE IF NOT EXISTS allwrite.transaction_term (term bigint PRIMARY KEY, node integer NOT NULL);
-- words: a heartbeat counter. It is incremented with each change, and periodically while the floor must be kept.
CREATE TABLE IF NOT EXISTS allwrite.transaction_floor (node integer PRIMARY KEY, floor bigint, words bigint NOT NULL);
-- A node's row counts only while the node has a floor.
CREATE TABLE IF NOT EXISTS allwrite.transaction_open (node integer PRIMARY KEY, ids int8multirange NOT NULL);
-- The open IDs whose transactions have committed.
CREATE TABLE IF NOT EXISTS allwrite.transaction_commit (id bigint PRIMARY KEY);
-- With a hash index and many buckets, a SERIALIZABLE reader of one term rarely locks the page that another term writes.
CREATE INDEX IF NOT EXISTS transaction_commit_term ON allwrite.transaction_commit USING hash ((id >> 32)) WITH (fillfactor = 10);
REVOKE ALL ON allwrite.transaction_term, allwrite.transaction_floor, allwrite.transaction_open, allwrite.transaction_commit FROM PUBLIC;

-- State local to this server: the first and last ID of the range that is being allocated (0 for none), and the newest
-- term in which an ID was allocated. They are sequences because those are independent of transactions and snapshots. A
-- crash or a base backup resets them.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.drawing MINVALUE 0 START 0;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.drawing_last MINVALUE 0 START 0;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.drawn MINVALUE 0 START 0;
-- The first term that this node has taken since then, and the newest with a transaction that the server rolled back,
-- but that was then applied from the journal. The server's status of an older ID may be wrong.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.first_term MINVALUE 0 START 0;
CREATE UNLOGGED SEQUENCE IF NOT EXISTS allwrite.reapplied_term MINVALUE 0 START 0;
-- The server's 64-bit transaction ID at some of this node's terms. Each later term before the next row has begun at
-- most 2^30 transactions after it, which determines the upper half of its IDs.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.term_xid (term bigint PRIMARY KEY, xid bigint NOT NULL);
REVOKE ALL ON allwrite.term_xid FROM PUBLIC;

-- Takes and returns a new term. The node's open IDs become `kept`, and the local IDs in `planned` combined with the new
-- term. If has_floor, returns NULL if other nodes have expired the floor, which invalidates all IDs allocated under it.
CREATE OR REPLACE FUNCTION allwrite.publish_term(own integer, has_floor boolean, kept int8multirange, planned int8multirange) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE taken bigint; open_ids int8multirange; decided int8range; reapplied bigint;
  first_term bigint := (SELECT nullif(s.last_value, 0) FROM allwrite.first_term s);
  here bigint := allwrite.raw_pg_current_xact_id()::text::bigint;
BEGIN
  IF has_floor AND NOT EXISTS (SELECT FROM allwrite.transaction_floor f WHERE f.node = own AND f.floor IS NOT NULL) THEN RETURN NULL; END IF;
  LOOP
    taken := 1 + coalesce((SELECT max(t.term) FROM allwrite.transaction_term t), 232831);
    INSERT INTO allwrite.transaction_term VALUES (taken, own) ON CONFLICT DO NOTHING;
    -- Otherwise another node's row for this term has just been applied.
    EXIT WHEN FOUND;
  END LOOP;
  IF first_term IS NULL THEN first_term := allwrite.raw_setval('allwrite.first_term', taken, true); END IF;
  DELETE FROM allwrite.transaction_term t WHERE t.term < taken - 10000;
  IF NOT EXISTS (SELECT FROM allwrite.term_xid x WHERE x.term <= taken AND x.xid > here - 2 ^ 30) THEN
    INSERT INTO allwrite.term_xid VALUES (taken, here);
  END IF;
  SELECT kept + coalesce(range_agg(int8range((taken << 32) + lower(r), (taken << 32) + upper(r))), '{}') INTO open_ids FROM unnest(planned) r;
  FOR decided IN SELECT unnest(o.ids - open_ids) FROM allwrite.transaction_open o WHERE o.node = own LOOP
    WITH gone AS (DELETE FROM allwrite.transaction_commit c WHERE c.id >= lower(decided)
      AND c.id < upper(decided) RETURNING c.id, c.xmin AS writer)
    SELECT max(g.id) >> 32 INTO reapplied FROM gone g
     WHERE CASE WHEN g.id >> 32 >= first_term AND g.writer::text::bigint <> g.id & 4294967295
                THEN allwrite.raw_pg_xact_status(allwrite.local_transaction_id(g.id)::text::xid8) = 'aborted' END;
    PERFORM allwrite.raw_setval('allwrite.reapplied_term', reapplied, true) FROM allwrite.reapplied_term s
      WHERE reapplied > s.last_value;
  END LOOP;
  INSERT INTO allwrite.transaction_open VALUES (own, open_ids) ON CONFLICT (node) DO UPDATE SET ids = excluded.ids;
  INSERT INTO allwrite.transaction_floor AS f VALUES (own, lower(open_ids) >> 32, 1)
  ON CONFLICT (node) DO UPDATE SET floor = excluded.floor, words = f.words + 1;
  RETURN taken;
END $$;
REVOKE ALL ON FUNCTION allwrite.publish_term(integer, boolean, int8multirange, int8multirange) FROM PUBLIC;

-- Allocates the open transaction's ID and stores it in a transaction-local setting. A rollback to a savepoint that
-- discards the setting also undoes every write that contains the ID.
CREATE OR REPLACE FUNCTION allwrite.draw_transaction_id() RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- Get the local ID first: an ID of a closed term stays open only if its local transaction was running by then.
  here bigint := allwrite.raw_pg_current_xact_id()::text::bigint & 4294967295;
  has_asked boolean := coalesce(current_setting('allwrite.draws', true), '') = 'on';
  first_id bigint; last_id bigint; id bigint;
BEGIN
  LOOP
    SELECT f.last_value, l.last_value INTO first_id, last_id FROM allwrite.drawing f, allwrite.drawing_last l;
    id := first_id >> 32 << 32 | here;
    -- The two bounds may be from different terms. Also, other nodes may have declared this node dead and expired its
    -- floor. A transaction with an older snapshot does not see that, but its record fails certification.
    EXIT WHEN has_asked AND id BETWEEN first_id AND last_id AND id >> 32 = last_id >> 32
      AND EXISTS (SELECT FROM allwrite.transaction_floor f WHERE f.node = (SELECT n.node FROM allwrite.node n) AND f.floor IS NOT NULL);
    EXIT WHEN allwrite.ask_agent('transaction ' || id);
    IF (SELECT l.last_value FROM allwrite.drawing_last l) = 1 THEN
      RAISE EXCEPTION 'could not allocate a transaction ID due to concurrent allocation on other nodes' USING ERRCODE = '40001',
        HINT = 'Retry the transaction. In a secondary region, use the pinned endpoint for transactions that read their own ID.';
    END IF;
  END LOOP;
  -- A read-only transaction has no effects that a snapshot could see.
  IF current_setting('transaction_read_only') = 'off' THEN
    INSERT INTO allwrite.transaction_commit VALUES (id);
    IF id >> 32 > (SELECT d.last_value FROM allwrite.drawn d) THEN PERFORM allwrite.raw_setval('allwrite.drawn', id >> 32, true); END IF;
  END IF;
  IF NOT has_asked THEN PERFORM set_config('allwrite.draws', 'on', false); END IF;
  PERFORM set_config('allwrite.transaction_id', id::text, true);
  RETURN id;
END $$;
REVOKE ALL ON FUNCTION allwrite.draw_transaction_id() FROM PUBLIC;

-- Returns the server's 64-bit ID that has these lower 32 bits and is nearest to its snapshot. Open transactions may be
-- ahead of the snapshot.
CREATE OR REPLACE FUNCTION allwrite.local_transaction_id(id bigint) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT xmax + ((id - xmax + 2147483648) & 4294967295) - 2147483648
    FROM (SELECT pg_snapshot_xmax(allwrite.raw_pg_current_snapshot())::text::bigint) s (xmax)
$$;
REVOKE ALL ON FUNCTION allwrite.local_transaction_id(bigint) FROM PUBLIC;

-- A change stream shows the lower 32 bits of every transaction, also of those that have taken no ID (features/slots).
-- Returns a snapshot whose lower bits agree with the server's own. undecided: this node's open IDs without a commit.
CREATE OR REPLACE FUNCTION allwrite.streamed_snapshot(raw pg_snapshot, newest bigint, undecided int8multirange)
RETURNS pg_snapshot LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  WITH bounds (low, high) AS (
    SELECT pg_snapshot_xmin(raw)::text::bigint & 4294967295,
           newest << 32 | (pg_snapshot_xmax(raw)::text::bigint & 4294967295)),
  running (id) AS (
    SELECT id FROM (SELECT lower(r), upper(r), allwrite.local_transaction_id(lower(r)) FROM unnest(undecided) r OFFSET 0)
           r (low, high, base), generate_series(r.low, r.high - 1) id, CAST((r.base + id - r.low)::text AS xid8) xid
     WHERE CASE WHEN pg_visible_in_snapshot(xid, raw) THEN allwrite.raw_pg_xact_status(xid) END
           IS DISTINCT FROM 'committed'
    UNION SELECT newest << 32 | (xid::text::bigint & 4294967295) FROM pg_snapshot_xip(raw) xid),
  listed (id) AS (
    SELECT id FROM running UNION SELECT (SELECT min(id) FROM running) >> 32 << 32 | b.low FROM bounds b)
  SELECT concat(coalesce(min(l.id), b.high), ':', b.high, ':', string_agg(l.id::text, ',' ORDER BY l.id))::pg_snapshot
    FROM bounds b LEFT JOIN listed l ON l.id < b.high GROUP BY b.high
$$;
REVOKE ALL ON FUNCTION allwrite.streamed_snapshot(pg_snapshot, bigint, int8multirange) FROM PUBLIC;

-- Returns the cluster-wide form of the calling statement's snapshot, or NULL if no ID has been allocated yet.
CREATE OR REPLACE FUNCTION allwrite.cluster_snapshot() RETURNS pg_snapshot
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
  raw pg_snapshot := allwrite.raw_pg_current_snapshot();
  newest bigint := (SELECT max(t.term) FROM allwrite.transaction_term t);
  own_id bigint := nullif(current_setting('allwrite.transaction_id', true), '');
  open_ids int8multirange; local_ids int8multirange; committed int8multirange; running int8multirange;
  -- The IDs whose outcome must be read from transaction_commit.
  to_read int8multirange;
  next_term bigint; bound bigint;
BEGIN
  IF newest IS NULL THEN RETURN NULL; END IF;
  SELECT coalesce(range_agg(o.ids), '{}'), range_agg(o.ids) FILTER (WHERE o.node = (SELECT n.node FROM allwrite.node n)) INTO open_ids, local_ids
    FROM allwrite.transaction_open o JOIN allwrite.transaction_floor f ON f.node = o.node WHERE f.floor IS NOT NULL;
  to_read := open_ids;
  -- Two SERIALIZABLE transactions that each read the row that the other inserts would conflict. The server knows the
  -- outcome of its own transactions, unless it rolled one back that may then have been applied from the journal.
  IF current_setting('transaction_isolation') = 'serializable' AND local_ids IS NOT NULL THEN
    SELECT range_agg(int8range(e.id, e.id + 1)) FILTER (WHERE e.status = 'committed'),
           open_ids - local_ids + coalesce(range_agg(int8range(e.id, e.id + 1)) FILTER (WHERE e.status = 'aborted'), '{}')
      INTO committed, to_read
      FROM (SELECT id, CASE WHEN pg_visible_in_snapshot(xid, raw) THEN allwrite.raw_pg_xact_status(xid) END
              FROM (SELECT lower(r), upper(r), allwrite.local_transaction_id(lower(r)) FROM unnest(local_ids) r OFFSET 0) r (low, high, base),
                   generate_series(r.low, r.high - 1) id, CAST((r.base + id - r.low)::text AS xid8) xid) e (id, status);
  END IF;
  committed := coalesce(committed, '{}');
  WHILE NOT isempty(to_read) LOOP
    next_term := lower(to_read) >> 32;
    SELECT committed + coalesce(range_agg(int8range(c.id, c.id + 1)), '{}') INTO committed
      FROM allwrite.transaction_commit c WHERE c.id >> 32 = next_term AND c.id IS DISTINCT FROM own_id;
    to_read := to_read - int8multirange(int8range(NULL, (next_term + 1) << 32));
  END LOOP;
  IF open_ids = coalesce(local_ids, '{}') AND allwrite.slot_file() IS NOT NULL THEN
    RETURN allwrite.streamed_snapshot(raw, newest, open_ids - committed);
  END IF;
  -- The IDs of the newest term need not be listed beyond its last commit. If it has none that are open, it has no
  -- transactions, and the lower bits match the server's own snapshot.
  bound := greatest(upper(committed), coalesce(lower(open_ids * int8multirange(int8range(newest << 32, NULL))),
                                               newest << 32 | (pg_snapshot_xmin(raw)::text::bigint & 4294967295)));
  running := (open_ids - committed) * int8multirange(int8range(NULL, bound));
  RETURN concat(coalesce(lower(running), bound), ':', bound, ':',
    array_to_string(ARRAY(SELECT generate_series(lower(r), upper(r) - 1) FROM unnest(running) r), ','));
END $$;
REVOKE ALL ON FUNCTION allwrite.cluster_snapshot() FROM PUBLIC;

-- Returns whether a transaction that this server has rolled back has committed nevertheless. While its ID is open, its
-- record may still be applied from the journal, so the function waits. It is VOLATILE, to see that commit.
CREATE OR REPLACE FUNCTION allwrite.is_reapplied(id bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE is_open boolean;
BEGIN
  FOR round IN 1 .. CASE current_setting('transaction_isolation') WHEN 'read committed' THEN 1000 ELSE 1 END LOOP
    is_open := EXISTS (SELECT FROM allwrite.transaction_open o JOIN allwrite.transaction_floor f USING (node)
                        WHERE f.floor IS NOT NULL AND o.ids @> is_reapplied.id);
    IF EXISTS (SELECT FROM allwrite.transaction_commit c WHERE c.id = is_reapplied.id) THEN RETURN true; END IF;
    IF NOT is_open THEN RETURN false; END IF;
    PERFORM pg_sleep(0.01);
  END LOOP;
  RAISE EXCEPTION 'status of transaction % is not known yet', id USING ERRCODE = '40001',
    HINT = 'Retry the transaction.';
END $$;
REVOKE ALL ON FUNCTION allwrite.is_reapplied(bigint) FROM PUBLIC;

-- Returns the server's status for a transaction of this node. The outcome of another node's finished transaction is
-- unknown here. So is that of one from before a crash or a rebuild, unless its row in transaction_commit still exists.
CREATE OR REPLACE FUNCTION allwrite.transaction_status(id bigint) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
DECLARE
  owner integer := (SELECT t.node FROM allwrite.transaction_term t WHERE t.term = id >> 32);
  here bigint := coalesce((SELECT x.xid + ((id - x.xid + 2147483648) & 4294967295) - 2147483648 FROM allwrite.term_xid x
                            WHERE x.term <= id >> 32 ORDER BY x.term DESC LIMIT 1), allwrite.local_transaction_id(id));
  status text;
BEGIN
  -- The ID predates cluster-wide IDs.
  IF id >> 32 <= 232831 THEN RETURN allwrite.raw_txid_status(id); END IF;
  -- Its term may be newer than the snapshot.
  IF id::text = current_setting('allwrite.transaction_id', true) THEN RETURN 'in progress'; END IF;
  IF owner = (SELECT n.node FROM allwrite.node n) THEN
    IF id >> 32 >= (SELECT nullif(s.last_value, 0) FROM allwrite.first_term s) THEN
      status := CASE WHEN here > 0 THEN allwrite.raw_pg_xact_status(here::text::xid8) END;
      IF status IS DISTINCT FROM 'aborted' THEN RETURN status; END IF;
      IF allwrite.is_reapplied(id) THEN RETURN 'committed'; END IF;
    END IF;
    IF EXISTS (SELECT FROM allwrite.transaction_commit c WHERE c.id = transaction_status.id) THEN RETURN 'committed';
      END IF;
    IF status IS NOT NULL AND id >> 32 > (SELECT s.last_value FROM allwrite.reapplied_term s) THEN RETURN status;
      END IF;
    RAISE EXCEPTION 'status of transaction % is no longer known', id
      USING ERRCODE = '0A000', HINT = 'Check for the rows that the transaction wrote.';
  END IF;
  IF owner IS NULL THEN
    -- As in PostgreSQL, NULL means that the ID is too old.
    IF id >> 32 < (SELECT max(t.term) FROM allwrite.transaction_term t) THEN RETURN NULL; END IF;
    RAISE EXCEPTION 'transaction ID % is newer than the snapshot', id USING ERRCODE = '40001',
      HINT = 'Retry the transaction.';
  END IF;
  IF NOT pg_visible_in_snapshot(id::text::xid8, allwrite.cluster_snapshot()) THEN RETURN 'in progress'; END IF;
  RAISE EXCEPTION 'status of transaction % is known only to its origin node n%', id, owner USING ERRCODE = '0A000',
    HINT = 'Run the query on that node, or check for the rows that the transaction wrote.';
END $$;
REVOKE ALL ON FUNCTION allwrite.transaction_status(bigint) FROM PUBLIC;

CREATE OR REPLACE FUNCTION pg_catalog.pg_current_xact_id() RETURNS xid8
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  IF pg_catalog.current_setting('allwrite.transaction_ids', true) OPERATOR(pg_catalog.=) 'none' THEN
    RAISE EXCEPTION 'cannot assign a transaction ID of this cluster to a row applied by a subscription' USING ERRCODE = '0A000', HINT = 'Publish the column, or drop its default.';
  END IF;
  IF @here@ THEN RETURN allwrite.raw_pg_current_xact_id(); END IF;
  RETURN coalesce(nullif(pg_catalog.current_setting('allwrite.transaction_id', true), ''), allwrite.draw_transaction_id()::pg_catalog.text)::pg_catalog.xid8;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_current_xact_id_if_assigned() RETURNS xid8
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  IF @here@ THEN RETURN allwrite.raw_pg_current_xact_id_if_assigned(); END IF;
  RETURN nullif(pg_catalog.current_setting('allwrite.transaction_id', true), '')::pg_catalog.xid8;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_current_snapshot() RETURNS pg_snapshot
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  PERFORM allwrite.record_snapshot();
  IF @here@ THEN RETURN allwrite.raw_pg_current_snapshot(); END IF;
  RETURN coalesce(allwrite.cluster_snapshot(), allwrite.raw_pg_current_snapshot());
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.pg_xact_status(xid8) RETURNS text
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  IF @here@ THEN RETURN allwrite.raw_pg_xact_status($1); END IF;
  RETURN allwrite.transaction_status($1::pg_catalog.text::pg_catalog.int8);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.txid_status(bigint) RETURNS text
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  IF @here@ THEN RETURN allwrite.raw_txid_status($1); END IF;
  RETURN allwrite.transaction_status($1);
END $$;

-- The same functions under their names from before PostgreSQL 13, using bigint.
CREATE OR REPLACE FUNCTION pg_catalog.txid_current() RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  RETURN pg_catalog.pg_current_xact_id()::pg_catalog.text::pg_catalog.int8;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.txid_current_if_assigned() RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  RETURN pg_catalog.pg_current_xact_id_if_assigned()::pg_catalog.text::pg_catalog.int8;
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.txid_current_snapshot() RETURNS txid_snapshot
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER AS $$
BEGIN
  RETURN pg_catalog.pg_current_snapshot()::pg_catalog.text::pg_catalog.txid_snapshot;
END $$;
