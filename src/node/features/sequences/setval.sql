/**
 * Replaces setval (ADR 118). The built-in still sets the position, so a rollback does not undo it, and it sets
 * currval(). Before that, an upcall makes the agent ensure that the value is in this node's range, and that no other
 * node allocates an earlier one (setval-upcall.ts).
 *
 * The agent cannot do that for a sequence that the caller's transaction has created or altered. That transaction
 * journals the new position itself when it commits. If it rolls back and the file stays, the agent journals the
 * position afterwards (kept-positions.ts).
 */

-- Returns true if a sequence can move forward to this value without the other nodes, because all of their values come
-- later.
CREATE OR REPLACE FUNCTION allwrite.is_local_move(target oid, current bigint, value bigint) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM allwrite.range g JOIN allwrite.sequence q USING (name)
     WHERE g.sequence = target AND g.leads AND NOT g.opened AND NOT allwrite.is_claimed(q.home, g.claim)
       AND g.filenode = pg_relation_filenode(target) AND value BETWEEN SYMMETRIC g.low AND g.high
       AND (value::numeric - current) * q.increment >= 0 AND (value::numeric - g.low) % q.increment = 0)
$$;

-- Returns true if a backend other than this one and "except_pid" may have cached the sequence's bound.
CREATE OR REPLACE FUNCTION allwrite.has_other_users(target oid, except_pid integer) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM pg_lock_status() l
     WHERE l.locktype = 'relation' AND l.relation = target AND l.mode = 'RowExclusiveLock' AND l.granted
       AND l.pid NOT IN (except_pid, allwrite.raw_pg_backend_pid())
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()))
$$;

-- Runs in an internal transaction. Starts a new epoch in which the active range is here and begins at "value". To the
-- other nodes, this is a RESTART, so they take new shares. This node takes no lock, and the caller of setval() sets the
-- position afterwards.
-- Returns false if the range ends before "cached", or NULL if the sequence is unknown.
--
-- keeps_leases: true if other nodes have allocated later values, which must not be leased again.
-- cached: the bound that open transactions may have cached. If there are any, the range extends to it.
-- caller: the backend that will set the position, or 0 if the file has it already.
CREATE OR REPLACE FUNCTION allwrite.restart_range(target oid, value bigint, called boolean, keeps_leases boolean,
  cached bigint, caller integer) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '50ms' AS $$
DECLARE held allwrite.range; declared allwrite.sequence; step numeric; last numeric; after numeric; dealt record;
BEGIN
  SELECT * INTO held FROM allwrite.range g WHERE g.sequence = target FOR UPDATE;
  SELECT * INTO declared FROM allwrite.sequence q WHERE q.name = held.name FOR UPDATE;
  IF NOT FOUND THEN RETURN NULL; END IF;
  step := declared.increment;
  IF keeps_leases THEN
    last := value + step * CASE WHEN value BETWEEN SYMMETRIC held.low AND held.high
      THEN div(held.high::numeric - value, step) ELSE 0 END;
    -- If this node has to apply the record like the others, its share is the one before theirs.
    SELECT * INTO dealt FROM allwrite.shares_from(declared, declared.next);
    after := value + step * (greatest(0, div(declared.next - value, step)) + 1 + dealt.size);
  ELSE
    last := value + step * (called::integer + allwrite.active_block(declared, value + step * called::integer) - 1);
    IF (cached - last) * step > 0 AND allwrite.has_other_users(target, caller) THEN
      last := value + step * (div(cached::numeric - value, step) + 1);
    END IF;
    after := last + step;
  END IF;
  last := least(declared.user_max, greatest(declared.user_min, last));
  SELECT * INTO dealt FROM allwrite.shares_from(declared, after);
  PERFORM allwrite.enforce_range(target, value, last::bigint, declared);
  UPDATE allwrite.range SET runs = 'here', leads = true, kept_low = NULL, kept_high = NULL WHERE sequence = target;
  UPDATE allwrite.sequence q SET epoch = q.epoch + 1, next = after + step * dealt.size * greatest(dealt.served - 1, 0),
         block = dealt.size, shares = dealt.served, home = coalesce((SELECT n.node FROM allwrite.node n), 0)
   WHERE q.name = held.name;
  PERFORM allwrite.journal(
    format('ALTER SEQUENCE %s RESTART WITH %s', held.name,
      value + CASE WHEN called AND value + step BETWEEN declared.user_min AND declared.user_max THEN step ELSE 0 END),
    'allwrite', '{"search_path": "pg_catalog"}', '{}', 'restart');
  PERFORM allwrite.write_statements();
  -- Until the caller sets the position, no session may go on from the old range into values that other nodes have
  -- leased.
  IF caller <> 0 AND (value::numeric - held.high) * step > 0
    THEN PERFORM allwrite.raw_setval(target, last::bigint, true); END IF;
  RETURN keeps_leases OR (cached - last) * step <= 0;
END $$;

CREATE OR REPLACE FUNCTION allwrite.fail_setval(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'could not serialize access due to a concurrent change of sequence %', target
    USING ERRCODE = '40001', HINT = 'Retry the transaction.';
END $$;

-- Locks a sequence and gives it its declared bounds until this transaction ends. To the other nodes, this is a RESTART.
-- No event trigger of a user fires. Without an agent, nothing could follow a rollback, so the sequence gets a new file.
CREATE OR REPLACE FUNCTION allwrite.restart_in_transaction(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
-- After DDL, a catalog change outside a command counts as a direct write (catalog-writes.sql).
DECLARE follows_ddl boolean := allwrite.last_checkpoint() >= 0; before text;
BEGIN
  IF follows_ddl THEN PERFORM allwrite.enter_command(NULL); END IF;
  UPDATE pg_sequence_here p SET seqmin = q.user_min, seqmax = q.user_max, seqcycle = q.cycle
    FROM allwrite.range g JOIN allwrite.sequence q USING (name) WHERE g.sequence = target AND p.seqrelid = target;
  IF allwrite.has_agent() THEN
    PERFORM allwrite.lock_sequence(target);
    SELECT concat_ws(' ', g.sequence, d.last_value, d.is_called::text, g.filenode, q.epoch) INTO STRICT before
      FROM allwrite.range g JOIN allwrite.sequence q USING (name), allwrite.raw_pg_get_sequence_data(target) d
     WHERE g.sequence = target;
    IF NOT allwrite.ask_agent(concat_ws(' ', '@aboutSetval@ keep', allwrite.raw_pg_current_xact_id(), before)) THEN
      PERFORM allwrite.fail_setval(target);
    END IF;
    -- settle_sequences() recognizes a restart by a change of the file.
    UPDATE allwrite.range SET filenode = 0 WHERE sequence = target;
    PERFORM allwrite.journal(format('ALTER SEQUENCE %s RESTART', g.name), 'allwrite', '{"search_path": "pg_catalog"}',
      allwrite.locked_tables(), 'restart') FROM allwrite.range g WHERE g.sequence = target;
    PERFORM allwrite.settle_sequences(true, NULL, ARRAY[target::oid]);
  ELSE
    EXECUTE format('ALTER SEQUENCE %s RESTART', target);
    PERFORM allwrite.truncate_restarted();
  END IF;
  IF follows_ddl THEN PERFORM allwrite.leave_command(); END IF;
END $$;

-- Runs before a commit. A rollback to a savepoint may have undone restart_in_transaction(), but not the setval(), which
-- must be as durable as the commit. A position within the range needs no record, because a crash skips the range.
-- Returns true if it has journaled a position. locked: the relations on which the transaction has a RowExclusiveLock.
CREATE OR REPLACE FUNCTION allwrite.journal_kept_positions(locked oid[]) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
DECLARE held record; has_journaled boolean := false;
BEGIN
  FOR held IN SELECT g.sequence, g.low, g.high FROM allwrite.range g
               WHERE g.sequence = ANY (locked) AND NOT g.pending LOOP
    CONTINUE WHEN (allwrite.raw_pg_get_sequence_data(held.sequence)).last_value BETWEEN SYMMETRIC held.low AND held.high
      OR NOT allwrite.has_agent();
    CONTINUE WHEN NOT allwrite.ask_agent(
      concat_ws(' ', '@aboutSetval@ kept', allwrite.raw_pg_current_xact_id(), held.sequence));
    PERFORM allwrite.restart_in_transaction(held.sequence);
    has_journaled := true;
  END LOOP;
  RETURN has_journaled;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_kept_positions(oid[]) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.set_with_agent(target regclass, current bigint, value bigint, called boolean)
RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE key bigint := hashtextextended(gen_random_uuid()::text, 0);
BEGIN
  -- The agent leaves the range as it is while this lock is held. The exception below releases it, as does any other.
  PERFORM allwrite.raw_pg_advisory_xact_lock(key);
  IF NOT allwrite.ask_agent(concat_ws(' ', '@aboutSetval@', target::oid, current, value, called::text, key)) THEN
    PERFORM allwrite.fail_setval(target);
  END IF;
  PERFORM allwrite.see_bounds();
  PERFORM allwrite.raw_setval(target, value, called);
  RAISE SQLSTATE 'AW00S';
EXCEPTION WHEN SQLSTATE 'AW00S' THEN NULL;
END $$;

-- Does the work of setval() for a role.
CREATE OR REPLACE FUNCTION allwrite.set_position(target regclass, value bigint, called boolean, role name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE relation record; held record; bounds record; current bigint; is_own boolean;
BEGIN
  -- Takes the lock that the built-in takes, and rejects other relations.
  PERFORM allwrite.raw_pg_sequence_last_value(target);
  SELECT c.xmin, c.relpersistence, (parse_ident(target::text))[cardinality(parse_ident(target::text))] AS name
    INTO relation FROM (SELECT) one LEFT JOIN pg_class c ON c.oid = target;
  IF NOT has_sequence_privilege(role, target::oid, 'UPDATE') THEN
    RAISE EXCEPTION 'permission denied for sequence %', relation.name USING ERRCODE = '42501';
  END IF;
  SELECT g.xmin, g.pending INTO held FROM allwrite.range g WHERE g.sequence = target;
  -- These sequences have their declared bounds, and the built-in rejects a read-only transaction.
  IF relation.relpersistence = 't' OR held.pending OR current_setting('transaction_read_only')::boolean
     OR held.xmin IS NULL AND relation.xmin IS NOT NULL THEN
    PERFORM allwrite.raw_setval(target, value, called);
    RETURN;
  END IF;
  SELECT s.seqmin, s.seqmax INTO bounds FROM pg_sequence s WHERE s.seqrelid = target;
  IF value NOT BETWEEN bounds.seqmin AND bounds.seqmax THEN
    RAISE EXCEPTION 'setval: value % is out of bounds for sequence "%" (%..%)', value, relation.name, bounds.seqmin,
      bounds.seqmax USING ERRCODE = '22003';
  END IF;
  -- The value may have been computed from a scan, and the file is about to change.
  PERFORM allwrite.check_sequences(target);
  current := (allwrite.raw_pg_get_sequence_data(target)).last_value;
  is_own := coalesce(allwrite.own_write(held.xmin), false);
  -- DDL such as OWNER TO leaves the range alone, but the agent would wait for its lock.
  IF NOT is_own AND allwrite.last_checkpoint() >= 0 THEN
    is_own := EXISTS (SELECT FROM pg_lock_status() l WHERE l.pid = allwrite.raw_pg_backend_pid() AND l.relation = target
      AND l.mode IN ('ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'));
  END IF;
  IF NOT is_own AND allwrite.has_agent() THEN
    PERFORM allwrite.set_with_agent(target, current, value, called);
    RETURN;
  END IF;
  IF NOT (is_own AND allwrite.is_local_move(target, current, value))
    THEN PERFORM allwrite.restart_in_transaction(target); END IF;
  PERFORM allwrite.raw_setval(target, value, called);
END $$;
REVOKE ALL ON FUNCTION allwrite.is_local_move(oid, bigint, bigint), allwrite.has_other_users(oid, integer),
  allwrite.restart_range(oid, bigint, boolean, boolean, bigint, integer), allwrite.restart_in_transaction(regclass),
  allwrite.set_with_agent(regclass, bigint, bigint, boolean), allwrite.set_position(regclass, bigint, boolean, name)
    FROM PUBLIC;

-- setval() inserts into this view, because a column default is the only way to identify the calling role that the
-- caller cannot forge.
CREATE OR REPLACE VIEW allwrite.standing AS SELECT 0::oid AS sequence, 0::bigint AS value, false AS called,
  ''::name AS role WHERE false;
ALTER VIEW allwrite.standing ALTER COLUMN role SET DEFAULT current_user;
REVOKE ALL ON allwrite.standing FROM PUBLIC;
GRANT INSERT (sequence, value, called) ON allwrite.standing TO PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.ask_to_stand() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM allwrite.set_position(NEW.sequence, NEW.value, NEW.called, NEW.role);
  RETURN NEW;
END $$;
REVOKE ALL ON FUNCTION allwrite.ask_to_stand() FROM PUBLIC;
CREATE OR REPLACE TRIGGER asks INSTEAD OF INSERT ON allwrite.standing FOR EACH ROW EXECUTE FUNCTION allwrite.ask_to_stand();

-- A read-only transaction cannot insert into the view. It can set only temporary sequences, which the session's role
-- must be allowed to.
CREATE OR REPLACE FUNCTION allwrite.set_position_read_only(target regclass, value bigint, called boolean) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.set_position(target, value, called, allwrite.session_role()::name)
    WHERE current_setting('transaction_read_only')::boolean
$$;

CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint, is_called boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE replica boolean := current_setting('session_replication_role') = 'replica';
BEGIN
  IF current_setting('transaction_read_only')::boolean THEN
    PERFORM allwrite.set_position_read_only(sequence, value, is_called);
    RETURN value;
  END IF;
  -- The view's trigger must fire (features/replica-role).
  IF replica THEN PERFORM allwrite.as_replica(false); END IF;
  INSERT INTO allwrite.standing (sequence, value, called) VALUES (sequence, value, is_called);
  IF replica THEN PERFORM allwrite.as_replica(true); END IF;
  PERFORM set_config('allwrite.sequence_positions', '', true);
  RETURN value;
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.setval(sequence regclass, value bigint) RETURNS bigint
LANGUAGE sql VOLATILE STRICT AS 'SELECT pg_catalog.setval($1, $2, true)';
