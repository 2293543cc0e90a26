/**
 * A statement that has locked tables in ACCESS EXCLUSIVE mode waits until all nodes have locked them too
 * (table-locks.ts). The wait happens inside the statement, so lock_timeout, statement_timeout and cancellation end it
 * just as they end a wait for a local reader.
 */

-- Requests remote locks on the exclusively locked tables that this transaction did not create. Each is sent as its OID
-- and name. A dropped table has no name. Each set of tables is requested only once.
-- A restarted sequence counts as such a table, because no node may allocate from it until the transaction ends.
-- hint is one of the tables, if the caller knows it. dropped is true if the command may have dropped tables. After
-- other commands, a relation that no longer exists was an index or the temporary heap of a table rewrite.
DROP FUNCTION IF EXISTS allwrite.lock_elsewhere(oid);
CREATE OR REPLACE FUNCTION allwrite.lock_elsewhere(hint oid DEFAULT NULL, dropped boolean DEFAULT true) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  asked text := current_setting('allwrite.locked_elsewhere', true);
  locked text;
BEGIN
  IF session_user = 'allwrite' OR strpos(asked, concat(E'\n', hint, ' ')) > 0 THEN RETURN; END IF;
  SELECT string_agg(concat(E'\n', l.relation, ' ', CASE WHEN c.oid IS NOT NULL THEN format('%I.%I', n.nspname, c.relname) END), '' ORDER BY l.relation) INTO locked
    FROM pg_lock_status() l LEFT JOIN pg_class c ON c.oid = l.relation LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.locktype = 'relation' AND l.granted AND l.relation >= 16384
     AND (l.mode = 'AccessExclusiveLock' OR l.mode = 'ShareRowExclusiveLock' AND c.relkind = 'S')
     AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
     AND (c.oid IS NULL AND (dropped OR strpos(asked, concat(E'\n', l.relation, ' ')) > 0) OR c.relkind IN ('r', 'p', 'm', 'v', 'f') AND c.relpersistence <> 't' AND n.nspname <> 'allwrite'
          -- The dependency of the row type keeps the xmin of the relation's creation. A view has no system columns that would show it.
          AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_type'::regclass AND d.objid = c.reltype AND d.refclassid = 'pg_class'::regclass
                             AND d.deptype = 'i' AND age(d.xmin) <= 0 AND allwrite.own_write(d.xmin))
          -- TRUNCATE restarts its sequences after its triggers have fired.
          OR c.relkind = 'S' AND EXISTS (SELECT FROM allwrite.range g JOIN allwrite.sequence q USING (name)
                                          WHERE g.sequence = c.oid AND (g.pending OR hint IS NOT NULL AND l.mode = 'AccessExclusiveLock')));
  IF locked IS NULL OR locked = asked THEN RETURN; END IF;
  IF NOT allwrite.ask_agent(concat('@aboutTables@ ', allwrite.raw_pg_current_xact_id(), locked)) THEN
    RAISE EXCEPTION 'deadlock detected' USING ERRCODE = '40P01', DETAIL = 'Sessions on different nodes are waiting for each other''s table locks.';
  END IF;
  PERFORM set_config('allwrite.locked_elsewhere', locked, true);
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_elsewhere(oid, boolean) FROM PUBLIC;

-- Locks tables on behalf of another node's transaction. Finds them by name or, if they were renamed or dropped there,
-- by OID.
CREATE OR REPLACE FUNCTION allwrite.lock_for_other(tables text[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE found record;
BEGIN
  FOR found IN SELECT DISTINCT c.relkind = 'S' AS is_sequence, c.oid, c.oid::regclass AS name, c.relkind, pg_get_userbyid(c.relowner) AS owner
                 FROM unnest(tables) AS line, LATERAL (SELECT split_part(line, ' ', 1) AS number, substring(line FROM ' (.+)$') AS called) one
                 JOIN pg_class c ON c.oid = coalesce(to_regclass(one.called)::oid, one.number::oid)
                WHERE c.relkind IN ('r', 'p', 'm', 'v', 'f') OR c.relkind = 'S' AND one.called IS NOT NULL ORDER BY is_sequence, c.oid LOOP
    IF found.relkind IN ('r', 'p') THEN EXECUTE format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE', found.name);
    -- LOCK TABLE rejects other relation kinds, or also locks a view's base tables. This ALTER takes the lock and
    -- changes nothing.
    ELSE EXECUTE format('ALTER TABLE %s OWNER TO %I', found.name, found.owner);
    END IF;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.lock_for_other(text[]) FROM PUBLIC;
