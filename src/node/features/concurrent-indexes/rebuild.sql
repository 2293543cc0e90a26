/** Finds and rebuilds the indexes that REINDEX, CLUSTER or VACUUM FULL must change on all nodes (rebuild.ts). */

-- Resolves the relations of a request under the caller's search_path. Returns NULL if it names none.
CREATE OR REPLACE FUNCTION allwrite.named_relations(request jsonb, only_parents boolean) RETURNS oid[]
LANGUAGE sql STABLE BEGIN ATOMIC
  SELECT CASE WHEN request ? 'relations' THEN ARRAY(
    SELECT to_regclass(r.name)::oid
      FROM jsonb_to_recordset(request -> 'relations') r (name text, "withChildren" boolean)
     WHERE r."withChildren" OR NOT only_parents) END;
END;

-- Returns the indexes that all nodes must rebuild, and that the command will rebuild with the session's privileges.
-- named, parents: the results of named_relations().
-- Only VACUUM also processes the children of a table without partitions.
CREATE OR REPLACE FUNCTION allwrite.rebuilt_indexes(request jsonb, named oid[], parents oid[]) RETURNS oid[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  WITH RECURSIVE family (oid, root) AS (
    SELECT p, p FROM unnest(parents) p
    UNION SELECT h.inhrelid, f.root FROM family f JOIN pg_inherits h ON h.inhparent = f.oid
      JOIN pg_class c ON c.oid = h.inhrelid
           WHERE c.relispartition OR request ->> 'command' = 'VACUUM'),
  candidates AS MATERIALIZED (
    SELECT i.indexrelid FROM pg_index i JOIN pg_class t ON t.oid = i.indrelid
      JOIN pg_namespace n ON n.oid = t.relnamespace
     WHERE coalesce(i.indexprs, i.indpred) IS NOT NULL AND t.relkind IN ('r', 'm') AND t.relpersistence = 'p'
       AND CASE WHEN named IS NOT NULL THEN ARRAY[t.oid, i.indexrelid] && (named || ARRAY(SELECT f.oid FROM family f))
                WHEN request ? 'schema' THEN n.nspname = request ->> 'schema'
                ELSE request ->> 'command' <> 'CLUSTER'
                     OR EXISTS (SELECT FROM pg_index k WHERE k.indrelid = t.oid AND k.indisclustered) END
       AND (has_table_privilege(allwrite.session_role(), t.oid, 'MAINTAIN') OR pg_has_role(allwrite.session_role(), CASE
              WHEN request ? 'schema' THEN n.nspowner
              WHEN request ->> 'command' = 'VACUUM' OR request ->> 'command' = 'REINDEX' AND named IS NULL
              THEN (SELECT d.datdba FROM pg_database d WHERE d.datname = current_database()) END, 'USAGE')))
  SELECT ARRAY(SELECT c.indexrelid FROM candidates c
                WHERE CASE WHEN request @> '{"command": "REINDEX", "concurrently": false}'
                           THEN allwrite.reindexes_everywhere(c.indexrelid)
                           ELSE allwrite.reads_context(c.indexrelid) END ORDER BY 1)
$$;

-- Returns 'in transaction' if the command must run in a transaction of the agent's, 'in advance' if
-- rebuild_in_advance() must run first, and otherwise NULL.
CREATE OR REPLACE FUNCTION allwrite.rebuild_method(request jsonb, named oid[], indexes oid[], in_block boolean)
  RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  is_concurrent boolean := request @> '{"concurrently": true}';
  is_single boolean := EXISTS (SELECT FROM pg_class c WHERE c.oid = named[1] AND c.relkind IN ('r', 'm', 'i'));
BEGIN
  -- PostgreSQL rejects these commands in a transaction block.
  IF in_block AND (is_concurrent OR NOT is_single OR request ->> 'command' = 'VACUUM') THEN RETURN NULL; END IF;
  IF indexes <> '{}' AND is_concurrent THEN
    RAISE EXCEPTION 'index % cannot be rebuilt concurrently', indexes[1]::regclass USING ERRCODE = '0A000',
      DETAIL = 'All nodes must rebuild it, because its function has changed or reads settings, the role or a table.',
      HINT = 'Omit CONCURRENTLY, or create a new index concurrently and drop this one.';
  ELSIF indexes <> '{}' AND in_block AND current_setting('transaction_read_only')::boolean THEN
    RAISE EXCEPTION 'cannot rebuild index % in a read-only transaction', indexes[1]::regclass USING ERRCODE = '25006',
      DETAIL = 'Its entries may change, so all nodes must rebuild it.';
  ELSIF request ->> 'command' = 'REINDEX' AND is_single AND NOT is_concurrent THEN
    RETURN CASE WHEN indexes <> '{}' OR allwrite.event_trigger_notice('REINDEX') IS NOT NULL THEN 'in transaction' END;
  END IF;
  RETURN CASE WHEN indexes <> '{}' THEN 'in advance' END;
END $$;

CREATE OR REPLACE FUNCTION allwrite.rebuild_indexes(secret text, indexes oid[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
DECLARE index regclass;
BEGIN
  PERFORM allwrite.assert_agent(secret);
  PERFORM allwrite.await_decoding();
  PERFORM allwrite.enter_command('');
  FOREACH index IN ARRAY indexes LOOP EXECUTE format('REINDEX INDEX %s', index); END LOOP;
  PERFORM allwrite.journal_rebuilds(indexes);
  PERFORM allwrite.leave_command();
END $$;

-- The next two functions run as the invoker and with its search_path, so that names resolve as they do for the command.
CREATE OR REPLACE FUNCTION allwrite.plan_rebuild(request text, in_block text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE wanted pg_catalog.jsonb := request; named pg_catalog.oid[] := allwrite.named_relations(wanted, false);
BEGIN
  RETURN allwrite.rebuild_method(wanted, named, allwrite.rebuilt_indexes(wanted, named,
    allwrite.named_relations(wanted, true)),
                                 in_block::pg_catalog.bool);
END $$;

CREATE OR REPLACE FUNCTION allwrite.rebuild_in_advance(request text, secret text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE wanted pg_catalog.jsonb := request;
BEGIN
  PERFORM allwrite.rebuild_indexes(secret,
    allwrite.rebuilt_indexes(wanted, allwrite.named_relations(wanted, false), allwrite.named_relations(wanted, true)));
END $$;

-- Makes the failure of rebuild_in_advance()'s transaction the error of the client's statement.
CREATE OR REPLACE FUNCTION allwrite.raise_rebuild_error(state text, message text, detail text, hint text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION USING ERRCODE = state, MESSAGE = message, DETAIL = detail, HINT = hint;
END $$;
