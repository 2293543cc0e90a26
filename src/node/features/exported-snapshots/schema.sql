/** Adds the node's number to the identifier of an exported snapshot (wire/pgwire/snapshot-id.ts). */

GRANT EXECUTE ON FUNCTION allwrite.raw_pg_export_snapshot() TO PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.cluster_snapshot_id(local_id text) RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT concat_ws('-', split_part($1, '-', 1), split_part($1, '-', 2),
    split_part($1, '-', 3)::bigint + coalesce((SELECT n.node FROM allwrite.node n), 0)::bigint * @snapshotsPerNode@)
$$;

-- The planner inlines this function, so it exports the snapshot of the calling statement.
CREATE OR REPLACE FUNCTION pg_catalog.pg_export_snapshot() RETURNS text
LANGUAGE sql VOLATILE AS $$ SELECT allwrite.cluster_snapshot_id(allwrite.raw_pg_export_snapshot()) $$;

-- The pool recognises this error by its SQLSTATE and by the identifier in its message.
CREATE OR REPLACE FUNCTION allwrite.reject_remote_snapshot(id text, node integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'snapshot "%" does not exist', id USING ERRCODE = '42704',
    DETAIL = format('The snapshot was exported on node n%s, and this session cannot move to that node.', node),
    HINT = 'Import it in a new session on the cluster endpoint, or connect to that node.';
END $$;
