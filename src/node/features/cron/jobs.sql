/**
 * Implements the functions of the extension pg_cron (pg_cron.sql), with pg_cron's privileges and error messages. Every
 * role can call allwrite_cron_call() with any arguments, so the checks are all here.
 */

-- Only the origin node checks, because the others must not fail.
CREATE OR REPLACE FUNCTION allwrite.cron_check_creation() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF NOT allwrite.has_agent() THEN RETURN; END IF;
  -- This table has a row from cluster version 6 on.
  IF NOT EXISTS (SELECT FROM allwrite.oid_node) THEN
    RAISE EXCEPTION 'pg_cron requires cluster version 6' USING ERRCODE = '0A000', HINT = 'Finish the upgrade first.';
  ELSIF current_database() <> current_setting('cron.database_name') THEN
    RAISE EXCEPTION 'can only create extension in database %', current_setting('cron.database_name')
      USING DETAIL = 'Jobs are read only from the database that cron.database_name names.',
        HINT = format('To use this database, run "allwrite config set cron.database_name=%s".', current_database());
  END IF;
END $$;

-- Raises an error unless `caller` may give a job these values. `owner` is the job's role if `job` names none.
CREATE OR REPLACE FUNCTION allwrite.cron_check_job(caller pg_roles, job jsonb, owner text, other_role_error text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target pg_roles;
BEGIN
  IF job ->> 'schedule' ~ '^\s*@(reboot|restart)\M' THEN
    RAISE EXCEPTION 'schedule "%" is not supported', job ->> 'schedule' USING ERRCODE = '0A000',
      DETAIL = 'The nodes of a cluster restart independently.', HINT = 'Run the command after you start the cluster.';
  ELSIF job ? 'schedule' AND NOT EXISTS (SELECT FROM allwrite.cron_parse(job ->> 'schedule')) THEN
    RAISE EXCEPTION 'invalid schedule: %', job ->> 'schedule' USING ERRCODE = '22023',
      HINT = 'Use cron format (e.g. 5 4 * * *), or interval format ''[1-59] seconds''';
  ELSIF job ? 'username' AND NOT caller.rolsuper THEN
    RAISE EXCEPTION USING MESSAGE = other_role_error, ERRCODE = '42501';
  END IF;
  SELECT * INTO target FROM pg_roles r WHERE r.rolname = coalesce(job ->> 'username', owner);
  IF job ? 'username' AND NOT FOUND THEN
    RAISE EXCEPTION 'role "%" does not exist', job ->> 'username' USING ERRCODE = '42704';
  ELSIF job ? 'username' AND (NOT target.rolcanlogin OR target.rolname IN ('allwrite', '@proxyRole@')) THEN
    RAISE EXCEPTION 'role "%" can not log in', target.rolname USING ERRCODE = '28000',
      DETAIL = 'Jobs may only be run by roles that have the LOGIN attribute.';
  ELSIF NOT has_database_privilege(target.oid, job ->> 'database', 'CONNECT') THEN
    RAISE EXCEPTION 'User % does not have CONNECT privilege on %', target.rolname, job ->> 'database'
      USING ERRCODE = '42501';
  END IF;
END $$;

CREATE OR REPLACE FUNCTION allwrite.cron_schedule(caller pg_roles, job jsonb) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE id bigint;
BEGIN
  job := jsonb_build_object('database', current_database(), 'active', true) || job;
  PERFORM allwrite.cron_check_job(caller, job, caller.rolname, 'must be superuser to create a job for another role');
  INSERT INTO cron.job (jobname, schedule, command, database, username, active)
  VALUES (job ->> 'job_name', job ->> 'schedule', job ->> 'command', job ->> 'database',
          coalesce(job ->> 'username', caller.rolname), (job -> 'active')::boolean)
  ON CONFLICT ON CONSTRAINT jobname_username_uniq
  DO UPDATE SET schedule = excluded.schedule, command = excluded.command, database = excluded.database
  RETURNING jobid INTO id;
  RETURN id;
END $$;

CREATE OR REPLACE FUNCTION allwrite.cron_alter_job(caller pg_roles, changes jsonb) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE id bigint := changes -> 'job_id'; owner text;
BEGIN
  IF changes - 'job_id' = '{}' THEN
    RAISE EXCEPTION 'no updates specified' USING ERRCODE = '22023',
      HINT = 'You must specify at least one job attribute to change when calling alter_job';
  END IF;
  SELECT username INTO owner FROM cron.job
   WHERE jobid = id AND (caller.rolsuper OR username = caller.rolname) FOR UPDATE;
  IF NOT FOUND THEN RAISE EXCEPTION 'Job % does not exist or you don''t own it', id USING ERRCODE = '42704'; END IF;
  PERFORM allwrite.cron_check_job(caller, changes, owner, 'must be superuser to alter username');
  UPDATE cron.job SET schedule = coalesce(changes ->> 'schedule', schedule),
      command = coalesce(changes ->> 'command', command), database = coalesce(changes ->> 'database', database),
      username = coalesce(changes ->> 'username', username), active = coalesce((changes -> 'active')::boolean, active)
   WHERE jobid = id;
  RETURN id;
END $$;

CREATE OR REPLACE FUNCTION allwrite.cron_unschedule(caller pg_roles, wanted jsonb) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE id bigint; owner text;
BEGIN
  SELECT jobid, username INTO id, owner FROM cron.job
   WHERE jobid = (wanted -> 'job_id')::bigint OR jobname = wanted ->> 'job_name' AND username = caller.rolname
     FOR UPDATE;
  IF NOT FOUND THEN
    RAISE EXCEPTION 'could not find valid entry for job %',
      coalesce(wanted ->> 'job_id', '''' || (wanted ->> 'job_name') || '''') USING ERRCODE = '42704';
  ELSIF owner <> caller.rolname AND NOT has_table_privilege(caller.oid, 'cron.job', 'DELETE') THEN
    RAISE EXCEPTION 'permission denied for table job' USING ERRCODE = '42501';
  END IF;
  DELETE FROM cron.job WHERE jobid = id;
  RETURN id;
END $$;

CREATE OR REPLACE FUNCTION allwrite.cron_identify(state text[], signature text, arguments jsonb) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN ARRAY[current_user::text, signature, arguments::text];
END $$;

-- Executes a call of the extension's function with this signature, if the calling role may call that function. Returns
-- the job's ID.
CREATE OR REPLACE FUNCTION allwrite.cron_execute(state text[]) RETURNS bigint
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE caller pg_roles; called pg_proc; arguments jsonb; missing text;
BEGIN
  SELECT * INTO STRICT caller FROM pg_roles r WHERE r.rolname = state[1];
  SELECT p.* INTO called FROM pg_proc p
    JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'
    JOIN pg_extension e ON e.oid = d.refobjid AND e.extname = 'pg_cron'
   WHERE p.oid = to_regprocedure(state[2]) AND has_function_privilege(caller.oid, p.oid, 'EXECUTE')
     AND has_schema_privilege(caller.oid, p.pronamespace, 'USAGE');
  IF NOT FOUND THEN RAISE EXCEPTION 'permission denied for function %', state[2] USING ERRCODE = '42501'; END IF;
  SELECT coalesce(jsonb_object_agg(a.key, a.value), '{}') INTO arguments FROM jsonb_each(state[3]::jsonb) a
   WHERE a.key = ANY (called.proargnames) AND a.value <> 'null';
  SELECT n INTO missing FROM unnest(called.proargnames[:called.pronargs - called.pronargdefaults]) n
   WHERE NOT arguments ? n AND n <> 'database' LIMIT 1;
  IF FOUND THEN RAISE EXCEPTION '% can not be NULL', missing USING ERRCODE = '22004'; END IF;
  RETURN CASE called.proname
    WHEN 'alter_job' THEN allwrite.cron_alter_job(caller, arguments)
    WHEN 'unschedule' THEN allwrite.cron_unschedule(caller, arguments)
    ELSE allwrite.cron_schedule(caller, arguments) END;
END $$;

REVOKE ALL ON FUNCTION allwrite.cron_check_creation, allwrite.cron_check_job, allwrite.cron_schedule,
  allwrite.cron_alter_job, allwrite.cron_unschedule, allwrite.cron_identify, allwrite.cron_execute FROM PUBLIC;

-- A SECURITY DEFINER function cannot identify its caller, so this is an aggregate over one row (ADR 81). It is in
-- pg_catalog because tools call pg_get_functiondef() on the functions of other schemas, which fails for an aggregate.
CREATE OR REPLACE AGGREGATE pg_catalog.allwrite_cron_call(signature text, arguments jsonb) (
  SFUNC = allwrite.cron_identify, STYPE = text[], FINALFUNC = allwrite.cron_execute, FINALFUNC_MODIFY = READ_WRITE);
