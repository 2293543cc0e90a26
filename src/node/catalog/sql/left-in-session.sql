/**
 * What a transaction has left in its session, for a pool that lends the connection to others (ADR 28). It asks behind each transaction that has fired a trigger or
 * called a function, so this is planned once, and runs outside of a transaction of the agent's (statement/harmless.ts).
 *
 * No SET clauses, which would be among the settings: names and operators are qualified instead.
 */

-- Has a user written a function that may make a custom setting for the session? Over-approximated, but for those that last until the transaction's end: they are
-- what row security uses. There may be megabytes of them, so the session remembers the answer, with a digest of the rows that it has searched.
CREATE OR REPLACE FUNCTION allwrite.hides_setting() RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
  remembered pg_catalog.text := pg_catalog.current_setting('allwrite.hides_setting', true);
  digest pg_catalog.text;
  hides boolean;
BEGIN
  SELECT pg_catalog.concat(pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(f.xmin, f.ctid), 0))) INTO digest FROM pg_catalog.pg_proc f
   WHERE f.oid OPERATOR(pg_catalog.>=) 16384 AND f.pronamespace OPERATOR(pg_catalog.<>) 'allwrite'::pg_catalog.regnamespace;
  IF pg_catalog.substr(remembered, 2) OPERATOR(pg_catalog.=) digest AND remembered OPERATOR(pg_catalog.<>) '' THEN RETURN pg_catalog.starts_with(remembered, 't'); END IF;
  hides := EXISTS (SELECT FROM pg_catalog.pg_proc f
                    WHERE f.oid OPERATOR(pg_catalog.>=) 16384 AND f.pronamespace OPERATOR(pg_catalog.<>) 'allwrite'::pg_catalog.regnamespace
                      AND f.prosrc OPERATOR(pg_catalog.~*) E'\\mset_config\\M(?!\\s*\\([^;]*,\\s*true\\s*\\))|\\mset\\s+(session\\s+)?"?\\w+"?\\.');
  remembered := pg_catalog.set_config('allwrite.hides_setting', pg_catalog.concat(hides, digest), false);
  RETURN hides;
END $$;

-- kind: `s` a setting; `role` with the session's user; `p` why the session can't leave its connection; `hidden`: see above.
-- custom: settings with a dot in their name, which no view shows.
CREATE OR REPLACE FUNCTION allwrite.left_in_session(custom text[] DEFAULT '{}') RETURNS TABLE (kind text, what text, value text)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  temporary pg_catalog.oid := pg_catalog.pg_my_temp_schema();
  one pg_catalog.text;
BEGIN
  RETURN QUERY
    SELECT 's', s.name, pg_catalog.current_setting(s.name) FROM pg_catalog.pg_show_all_settings() s
     WHERE s.source OPERATOR(pg_catalog.=) 'session'
       AND s.name OPERATOR(pg_catalog.<>) ALL ('{transaction_isolation,transaction_deferrable,transaction_read_only,default_transaction_read_only}')
    UNION ALL SELECT 'role', pg_catalog.current_setting('role'), session_user::pg_catalog.text
    UNION ALL SELECT 'p', 'a session-level advisory lock', NULL
     WHERE EXISTS (SELECT FROM pg_catalog.pg_lock_status() l WHERE l.locktype OPERATOR(pg_catalog.=) 'advisory' AND l.pid OPERATOR(pg_catalog.=) allwrite.raw_pg_backend_pid())
    UNION ALL SELECT 'p', 'a WITH HOLD cursor', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors c WHERE c.is_holdable)
    UNION ALL SELECT 'p', 'LISTEN', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
    UNION ALL SELECT 'p', 'a statement made by PREPARE', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_prepared_statements s WHERE s.from_sql)
    UNION ALL SELECT 'hidden', 'a function', NULL WHERE allwrite.hides_setting();
  FOREACH one IN ARRAY custom LOOP
    RETURN QUERY SELECT 's', one, c FROM pg_catalog.current_setting(one, true) c WHERE c IS NOT NULL;
  END LOOP;
  IF pg_catalog.current_setting('allwrite.announced', true) OPERATOR(pg_catalog.=) allwrite.raw_pg_backend_pid()::pg_catalog.text THEN
    RETURN QUERY SELECT 'p', 'pg_backend_pid()', NULL;
  END IF;
  IF temporary OPERATOR(pg_catalog.<>) 0 THEN
    RETURN QUERY SELECT 'p', 'temporary objects', NULL WHERE EXISTS (
      SELECT FROM pg_catalog.pg_depend d
       WHERE d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.refobjid OPERATOR(pg_catalog.=) temporary);
  END IF;
END $$;
