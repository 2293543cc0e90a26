/**
 * setval() in a transaction that keeps its snapshot (REPEATABLE READ, SERIALIZABLE). What is known of a sequence changes as others draw from it; such a transaction can't
 * change it any more then, and would be told 40001, which one PostgreSQL never says of a sequence. So the agent sets it, outside of the transaction: at once and for
 * good, as PostgreSQL does. Where that would not hold at the other nodes, it is the ALTER SEQUENCE that means the same (setval.sql).
 */

-- False: somebody alters the sequence, or other nodes may still draw values before this one.
CREATE OR REPLACE FUNCTION allwrite.stand_at(target oid, value bigint, called boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '20ms' AS $$
DECLARE held allwrite.range;
BEGIN
  SELECT * INTO held FROM allwrite.range g WHERE g.sequence = target FOR UPDATE SKIP LOCKED;
  IF held.leads IS NOT TRUE OR held.opened OR held.pending OR value NOT BETWEEN SYMMETRIC held.low AND held.high
     OR held.filenode IS DISTINCT FROM (SELECT c.relfilenode FROM pg_class c WHERE c.oid = target)
     -- Values that the caller's session has in store would come first.
     OR (SELECT p.seqcache FROM pg_sequence_here p WHERE p.seqrelid = target) > 1 THEN RETURN false; END IF;
  PERFORM allwrite.raw_setval(target, value, called);
  RETURN true;
EXCEPTION WHEN lock_not_available THEN RETURN false;
END $$;
REVOKE ALL ON FUNCTION allwrite.stand_at(oid, bigint, boolean) FROM PUBLIC;

-- Whoever inserts here asks the agent: a row is "inserted" where it has done it. A view, because its default is the only word on who asks that he can't forge.
CREATE OR REPLACE VIEW allwrite.standing AS SELECT 0::oid AS sequence, 0::bigint AS value, false AS called, ''::name AS role WHERE false;
ALTER VIEW allwrite.standing ALTER COLUMN role SET DEFAULT current_user;
REVOKE ALL ON allwrite.standing FROM PUBLIC;
GRANT INSERT (sequence, value, called) ON allwrite.standing TO PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.ask_to_stand() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE seen xid;
BEGIN
  IF session_user = 'allwrite' OR current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable')
     OR NOT has_sequence_privilege(NEW.role, NEW.sequence, 'UPDATE') THEN RETURN NULL; END IF;
  SELECT g.xmin INTO seen FROM allwrite.range g WHERE g.sequence = NEW.sequence;
  -- What the transaction has made or altered itself is its own.
  IF seen IS NULL OR allwrite.own_write(seen) THEN RETURN NULL; END IF;
  RETURN CASE WHEN allwrite.ask_agent(concat_ws(' ', '@aboutSetval@', NEW.sequence, NEW.value, NEW.called, seen)) THEN NEW END;
END $$;
REVOKE ALL ON FUNCTION allwrite.ask_to_stand() FROM PUBLIC;
CREATE OR REPLACE TRIGGER asks INSTEAD OF INSERT ON allwrite.standing FOR EACH ROW EXECUTE FUNCTION allwrite.ask_to_stand();
