/**
 * The body of pg_notify() and of the procedure that replaces the NOTIFY statement. Like NOTIFY, a CALL returns neither
 * a row nor a row description.
 *
 * After a vacuum, the planner would scan the empty table, and keep that plan while the transaction fills it.
 */

CREATE OR REPLACE @routine@ LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off SET enable_tidscan = on AS $$
DECLARE
  told boolean;
  place pg_catalog.tid;
BEGIN
  IF pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' THEN
    RAISE EXCEPTION 'cannot execute NOTIFY in a read-only transaction' USING ERRCODE = '25006',
      HINT = 'In a cluster, a notification is replicated as a row, so it requires a read-write transaction.';
  END IF;
  told := allwrite.raw_pg_notify($1, $2) IS NULL;
  INSERT INTO allwrite.notification VALUES ($1, coalesce($2, '')) RETURNING ctid INTO place;
  DELETE FROM allwrite.notification AS n WHERE n.ctid OPERATOR(pg_catalog.=) place;
END $$;
