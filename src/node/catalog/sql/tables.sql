/**
 * The tables of schema `allwrite`, and helpers that the other scripts share.
 *
 * `ddl` is local, and its rows reach the capture stream through `statements`. Only their own transaction reads them,
 * and the agent deletes them afterwards (apply/sql-applier/sql-applier.ts). `sequence` is captured from the stream and replicated
 * row by row.
 *
 * `range` is deliberately UNLOGGED. It is never decoded, and a crash or a copy to another machine empties it, which is
 * exactly what must happen to leased ranges (`allwrite.settle()` voids the ranges that it does not know).
 */

-- sha256: the hash of the installed SQL (install.ts).
CREATE TABLE IF NOT EXISTS allwrite.installed (version integer PRIMARY KEY);
ALTER TABLE allwrite.installed ADD COLUMN IF NOT EXISTS sha256 text;

-- Unlogged, so that these rows are not decoded between a transaction's commands (ddl.ts). They are all written to
-- allwrite.statements at its end.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.ddl (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  statement text NOT NULL,
  role text NOT NULL,
  settings jsonb NOT NULL,
  tables text[] NOT NULL,
  kind text NOT NULL,
  xid xid8 NOT NULL DEFAULT allwrite.raw_pg_current_xact_id()
);
-- objects: the names of the objects that the command changed, from pg_identify_object_as_address().
ALTER TABLE allwrite.ddl ADD COLUMN IF NOT EXISTS objects text[] NOT NULL DEFAULT '{}';
ALTER TABLE allwrite.ddl ADD COLUMN IF NOT EXISTS at pg_lsn NOT NULL DEFAULT allwrite.raw_pg_current_wal_insert_lsn();
-- facts: what the origin's agent needs to make the text independent of the session (catalog/resolve.ts).
ALTER TABLE allwrite.ddl ADD COLUMN IF NOT EXISTS session_name text NOT NULL DEFAULT session_user, ADD COLUMN IF NOT EXISTS facts jsonb NOT NULL DEFAULT '{}';
CREATE INDEX IF NOT EXISTS ddl_xid ON allwrite.ddl (xid);
ALTER TABLE allwrite.ddl SET UNLOGGED;

-- entries: an array of rows of allwrite.ddl, in order.
CREATE TABLE IF NOT EXISTS allwrite.statements (xid xid8, part bigint, entries text NOT NULL, PRIMARY KEY (xid, part));

-- The writer of pinned endpoints and its epoch (ADR 88). The row is changed through the journal and is replicated.
CREATE TABLE IF NOT EXISTS allwrite.pinned (
  only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
  epoch bigint NOT NULL,
  node integer NOT NULL
);
INSERT INTO allwrite.pinned (epoch, node) VALUES (0, 0) ON CONFLICT DO NOTHING;

-- The write node of each database and region, as a JSON array (ADR 88). It is replicated in the same way.
CREATE TABLE IF NOT EXISTS allwrite.write_nodes (
  only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
  epoch bigint NOT NULL,
  assignments jsonb NOT NULL
);
INSERT INTO allwrite.write_nodes (epoch, assignments) VALUES (0, '[]') ON CONFLICT DO NOTHING;

-- Only the apply worker writes this table, so that its origin advances while all transactions are local (RULES 10).
CREATE TABLE IF NOT EXISTS allwrite.heartbeat (node integer PRIMARY KEY, position bigint NOT NULL);

-- Carries notifications (catalog/sql/notify). On the origin node, a row exists only briefly within its transaction, and
-- other nodes never store it. STORAGE PLAIN avoids needless compression, because the longest payload fits in a page.
CREATE TABLE IF NOT EXISTS allwrite.notification (channel text STORAGE PLAIN NOT NULL, payload text STORAGE PLAIN NOT NULL);
ALTER TABLE allwrite.notification REPLICA IDENTITY FULL;

-- The key that encrypts stored secrets (features/iam). A rotation does not change it.
CREATE TABLE IF NOT EXISTS allwrite.secret (sha256 bytea PRIMARY KEY);
-- The hash of the agent's current secret. It has a prefix, so that it never equals that key.
CREATE TABLE IF NOT EXISTS allwrite.agent_secret (sha256 bytea PRIMARY KEY);

-- Fails unless the caller has presented the agent's secret. It protects the SECURITY DEFINER functions that the agent
-- calls in a client's backend, which every role must be able to execute.
CREATE OR REPLACE FUNCTION allwrite.assert_agent(secret text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT EXISTS (SELECT FROM allwrite.agent_secret s WHERE s.sha256 = sha256(convert_to('agent ' || secret, 'UTF8'))) THEN
    RAISE EXCEPTION 'permission denied' USING ERRCODE = '42501', DETAIL = 'Only the node''s agent may call this function.';
  END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.assert_agent(text) FROM PUBLIC;

-- Records which incarnation of which node used which transaction IDs in this data directory (recovery/lineage.ts). A
-- copy includes its donor's rows.
CREATE TABLE IF NOT EXISTS allwrite.lineage (
  xid_from xid8 PRIMARY KEY,
  xid_to xid8,
  node integer NOT NULL,
  incarnation bigint NOT NULL
);

-- Index commands that span several transactions (features/concurrent-indexes). The row is replicated. At its position,
-- each node starts the command and deletes the row.
CREATE TABLE IF NOT EXISTS allwrite.concurrent (
  id uuid PRIMARY KEY,
  kind text NOT NULL CHECK (kind IN ('create', 'drop')),
  statement text NOT NULL,
  schema_name text NOT NULL,
  table_name text NOT NULL,
  index_name text NOT NULL,
  role text NOT NULL,
  settings jsonb NOT NULL
);

-- next: the first value that no node has leased yet.
-- epoch: increases when the sequence restarts, which voids older leases.
-- shares: if not 0, DDL made the last change to this row and left a range for each of the nodes 1..shares. The origin
-- node's range is first, and the last ends before "next".
-- home: that origin node. If negative, the last claim instead (features/sequences/claims.ts).
-- block: the number of values in each share, or in the last lease.
CREATE TABLE IF NOT EXISTS allwrite.sequence (
  name text PRIMARY KEY,
  epoch integer NOT NULL DEFAULT 0,
  next numeric NOT NULL,
  increment bigint NOT NULL,
  user_min bigint NOT NULL,
  user_max bigint NOT NULL,
  cycle boolean NOT NULL,
  block bigint NOT NULL,
  shares integer NOT NULL DEFAULT 0,
  home integer NOT NULL DEFAULT 0
);
ALTER TABLE allwrite.sequence ADD COLUMN IF NOT EXISTS shares integer NOT NULL DEFAULT 0, ADD COLUMN IF NOT EXISTS home integer NOT NULL DEFAULT 0;

-- This node's number and the number of nodes. The row exists only while the agent applies new journal entries, and not
-- while it repeats entries that this node or its donor may have applied before. Unlogged, so a crash or a copy empties
-- it.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.node (
  only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
  node integer NOT NULL CHECK (node BETWEEN 1 AND nodes),
  nodes integer NOT NULL
);

-- Has one row if old rows are kept (features/backtrack). since: the position from which the node remembers all
-- certification results. A copy has its donor's value.
CREATE TABLE IF NOT EXISTS allwrite.backtrack_window (only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row), since bigint NOT NULL);

-- The range low..high from which this node may allocate, enforced through pg_sequence. opened: the declared bounds are
-- in effect for the duration of an ALTER. pending: true until the transaction that created or altered the sequence
-- ends.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.range (
  sequence oid PRIMARY KEY,
  name text NOT NULL,
  filenode oid NOT NULL,
  low bigint NOT NULL,
  high bigint NOT NULL,
  opened boolean NOT NULL DEFAULT false,
  pending boolean NOT NULL DEFAULT false
);
-- runs: where the active range is (features/sequences). For sequences that predate this column, every node has its own
-- part. kept_low, kept_high: the node's own share, while it allocates from a range that it took over.
ALTER TABLE allwrite.range ADD COLUMN IF NOT EXISTS runs text NOT NULL DEFAULT 'everywhere' CHECK (runs IN ('here', 'elsewhere', 'everywhere')),
  ADD COLUMN IF NOT EXISTS kept_low bigint, ADD COLUMN IF NOT EXISTS kept_high bigint;
-- leads: all values that other nodes may still allocate come after this range.
ALTER TABLE allwrite.range ADD COLUMN IF NOT EXISTS leads boolean NOT NULL DEFAULT false;
-- claim: the last claim of another node that "runs" reflects.
ALTER TABLE allwrite.range ADD COLUMN IF NOT EXISTS claim integer NOT NULL DEFAULT 0;
ALTER TABLE allwrite.range ALTER COLUMN runs SET DEFAULT 'elsewhere';
CREATE INDEX IF NOT EXISTS range_unsettled ON allwrite.range (sequence) WHERE opened OR pending;

-- The tables that the running command has rewritten (rewrites.sql). A row exists only during the command.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.rewritten (relation oid PRIMARY KEY, travels boolean NOT NULL, changed bigint NOT NULL);
ALTER TABLE allwrite.rewritten ADD COLUMN IF NOT EXISTS compared boolean NOT NULL DEFAULT true;

-- A frozen row keeps its 32-bit xmin, so after 2^32 transactions the server assigns that id again. reused_xid lists the upcoming ids that old rows
-- already carry; reused_xid_scan holds the next transaction id at the time of the last scan. A crash or a copy empties both.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.reused_xid (xid xid8 PRIMARY KEY);
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.reused_xid_scan (only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row), xid xid8 NOT NULL);

REVOKE ALL ON ALL TABLES IN SCHEMA allwrite FROM PUBLIC;

-- Fills allwrite.reused_xid from the tables on whose rows own_write() may be called. The agent calls it when it opens a database, and then once a
-- second. A scan looks 2^31 ids ahead and is repeated every 2^28 ids.
CREATE OR REPLACE FUNCTION allwrite.scan_reused_xids() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  snapshot pg_snapshot := allwrite.raw_pg_current_snapshot();
  next bigint := pg_snapshot_xmax(snapshot)::text::bigint;
  scanned regclass;
BEGIN
  IF next < 2147483648 OR EXISTS (SELECT FROM allwrite.reused_xid_scan s WHERE next - s.xid::text::bigint < 268435456) THEN RETURN; END IF;
  DELETE FROM allwrite.reused_xid r WHERE r.xid < pg_snapshot_xmin(snapshot);
  FOR scanned IN SELECT c.oid FROM pg_class c WHERE c.relkind = 'r'
     AND (c.relnamespace = 'pg_catalog'::regnamespace AND c.relname <> 'pg_largeobject' OR c.oid IN ('allwrite.sequence'::regclass, 'allwrite.range'::regclass)) LOOP
    -- Each statement has its own snapshot. A row that the snapshot shows although its xmin lies ahead of it is a frozen one.
    EXECUTE format($f$
      INSERT INTO allwrite.reused_xid
      SELECT (s.next + d.ahead)::text::xid8
        FROM (SELECT pg_snapshot_xmax(allwrite.raw_pg_current_snapshot())::text::bigint AS next OFFSET 0) s,
             (SELECT DISTINCT t.xmin::text::bigint AS raw FROM %s t) x, LATERAL (SELECT (x.raw - s.next) & 4294967295 AS ahead) d
       WHERE x.raw >= 3 AND d.ahead < 2147483648
      ON CONFLICT DO NOTHING $f$, scanned);
  END LOOP;
  INSERT INTO allwrite.reused_xid_scan (xid) VALUES (next::text::xid8) ON CONFLICT (only_row) DO UPDATE SET xid = excluded.xid;
END $$;
REVOKE ALL ON FUNCTION allwrite.scan_reused_xids() FROM PUBLIC;

-- Reused ids come in runs, because a migration takes consecutive ids. This consumes ids until the next 1,000 are free, but at most 20,000.
CREATE OR REPLACE FUNCTION allwrite.skip_reused_xids() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  at bigint := pg_snapshot_xmax(allwrite.raw_pg_current_snapshot())::text::bigint;
  assigned xid;
BEGIN
  FOR attempt IN 1..20000 LOOP
    EXIT WHEN NOT EXISTS (SELECT FROM allwrite.reused_xid r WHERE r.xid BETWEEN at::text::xid8 AND (at + 1000)::text::xid8);
    -- A subtransaction gets an id when it writes. Rolling it back releases its lock. Each backend inserts a key of its own, so none waits.
    BEGIN
      INSERT INTO allwrite.reused_xid VALUES (allwrite.raw_pg_backend_pid()::text::xid8) RETURNING xmin INTO assigned;
      RAISE no_data_found;
    EXCEPTION WHEN no_data_found THEN
      at := at + ((assigned::text::bigint - at) & 4294967295) + 1;
    END;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.skip_reused_xids() FROM PUBLIC;

-- Returns whether the current transaction, or one of its subtransactions, wrote the row with this xmin. The row must be visible to a snapshot
-- (visible and in progress means own) and belong to a table that scan_reused_xids() scans.
--
-- If an old frozen row carries the same id, the two cannot be told apart. The function then raises 40001, and the retry gets an id that is free.
--
-- A caller may skip rows with age(xmin) > 0, which are older. The converse does not hold: a frozen row can have any age.
CREATE OR REPLACE FUNCTION allwrite.own_write(xmin xid) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  top bigint := allwrite.raw_pg_current_xact_id_if_assigned()::text::bigint;
  raw bigint := xmin::text::bigint;
  -- A subtransaction's id follows its parent's, modulo 2^32.
  ahead bigint := (raw - top) & 4294967295;
  candidate xid8;
BEGIN
  -- 1 and 2 are the bootstrap and frozen ids.
  IF top IS NULL OR raw < 3 OR ahead >= 2147483648 THEN RETURN false; END IF;
  candidate := (top + ahead)::text::xid8;
  IF ahead > 0 THEN
    -- Spares most frozen rows the cost of an exception: no subtransaction is this far ahead of the snapshot.
    IF ahead > 100000000 AND top + ahead - pg_snapshot_xmax(allwrite.raw_pg_current_snapshot())::text::bigint > 100000000 THEN RETURN false; END IF;
    BEGIN
      IF allwrite.raw_pg_xact_status(candidate) IS DISTINCT FROM 'in progress' THEN RETURN false; END IF;
    EXCEPTION WHEN invalid_parameter_value THEN
      -- "transaction ID is in the future". SQL has no other way to read the server's next id.
      RETURN false;
    END;
  END IF;
  IF top + ahead >= 4294967296 AND EXISTS (SELECT FROM allwrite.reused_xid r WHERE r.xid = candidate) THEN
    IF current_setting('transaction_read_only') = 'off' THEN PERFORM allwrite.skip_reused_xids(); END IF;
    RAISE EXCEPTION 'could not serialize access due to transaction ID wraparound' USING ERRCODE = '40001', SCHEMA = 'allwrite', TABLE = 'reused_xid',
      DETAIL = format('A frozen catalog row carries transaction ID %s, which is in use again.', raw), HINT = 'Retry the transaction.';
  END IF;
  RETURN true;
END $$;

-- Returns whether a statement contains this lower-case text, in any letter case. A backend caches only 32 compiled
-- patterns. So test this first if a pattern rarely matches, or each DDL command compiles all of them again.
CREATE OR REPLACE FUNCTION allwrite.mentions(statement text, word text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN strpos(lower(statement COLLATE "C"), word) > 0;

CREATE OR REPLACE FUNCTION allwrite.has_word(statement text, word text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN allwrite.mentions(statement, word) AND statement ~* (E'\\m' || word || E'\\M');

-- Returns the role as which this session's statements run outside SECURITY DEFINER functions.
CREATE OR REPLACE FUNCTION allwrite.session_role() RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(nullif(current_setting('role'), 'none'), session_user::text)
$$;

-- Returns the user tables on which this backend holds a lock that blocks writers. They become the record's table keys.
CREATE OR REPLACE FUNCTION allwrite.locked_tables() RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(array_agg(DISTINCT n.nspname || '.' || c.relname), '{}')
    FROM pg_lock_status() l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.granted
     AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
     AND l.mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
     AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
     AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema', 'allwrite')
$$;

DROP FUNCTION IF EXISTS allwrite.journal(text, text, jsonb, text[], text), allwrite.journal(text, text, jsonb, text[], text, text[]);
CREATE OR REPLACE FUNCTION allwrite.journal(
  statement text, role text, settings jsonb, tables text[], kind text, objects text[] DEFAULT '{}', facts jsonb DEFAULT '{}') RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO allwrite.ddl (statement, role, settings, tables, kind, objects, facts)
  VALUES ($1, $2, $3, $4, $5, $6,
          $7 || jsonb_build_object('began', nullif(current_setting('allwrite.ddl_began', true), '')::pg_lsn - '0/0'))
$$;
REVOKE ALL ON FUNCTION allwrite.journal(text, text, jsonb, text[], text, text[], jsonb) FROM PUBLIC;

-- Writes the transaction's statements before the capture message. "at" is the WAL position after the command, so rows
-- written before it are decoded with a smaller LSN. Each part holds one megabyte plus its last statement.
CREATE OR REPLACE FUNCTION allwrite.write_statements() RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
  INSERT INTO allwrite.statements (xid, part, entries)
  SELECT s.xid, s.part, json_agg(json_build_object('at', s.at - '0/0', 'statement', s.statement, 'role', s.role, 'settings', s.settings, 'tables', s.tables,
                                                   'kind', s.kind, 'objects', s.objects, 'facts', s.facts || jsonb_build_object('sessionUser', s.session_name))
                                ORDER BY s.at, s.number)
    FROM (SELECT d.*, n.number, (sum(length(d.statement)) OVER (ORDER BY d.at, n.number) - length(d.statement)) / 1048576 AS part
            FROM allwrite.ddl d, LATERAL (SELECT d.cmin::text::bigint AS number) n WHERE d.xid = allwrite.raw_pg_current_xact_id_if_assigned()) s
   WHERE NOT EXISTS (SELECT FROM allwrite.statements w WHERE w.xid = allwrite.raw_pg_current_xact_id_if_assigned())
   GROUP BY s.xid, s.part ORDER BY s.part
$$;
