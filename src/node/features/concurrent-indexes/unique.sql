/** The steps of CREATE UNIQUE INDEX CONCURRENTLY before and after the build of its provisional index (unique.ts). */

-- Resolves the names of a request, as the invoker and with its search_path. Returns NULL if the index must be built without CONCURRENTLY,
-- which also reports a missing table, or an event_trigger_notice(). Otherwise returns JSON: schema, index, exists (whether that name is taken) and provisional. The same
-- command gets the same provisional name again, so it continues with the index that an interrupted attempt has left.
CREATE OR REPLACE FUNCTION allwrite.plan_unique(request text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  wanted pg_catalog.jsonb := request;
  index_name pg_catalog.text := pg_catalog.jsonb_extract_path_text(wanted, 'index');
  target pg_catalog.oid := pg_catalog.to_regclass(pg_catalog.concat_ws('.',
    pg_catalog.quote_ident(pg_catalog.jsonb_extract_path_text(wanted, 'schema')), pg_catalog.quote_ident(pg_catalog.jsonb_extract_path_text(wanted, 'name'))));
  schema_name pg_catalog.name;
BEGIN
  SELECT n.nspname INTO schema_name FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
   WHERE c.oid OPERATOR(pg_catalog.=) target AND c.relkind OPERATOR(pg_catalog.=) 'r' AND c.relpersistence OPERATOR(pg_catalog.=) 'p' AND NOT c.relforcerowsecurity
     AND pg_catalog.pg_has_role(c.relowner, 'USAGE') AND pg_catalog.has_table_privilege(c.oid, 'SELECT') AND pg_catalog.has_table_privilege(c.oid, 'UPDATE');
  IF NOT FOUND THEN RETURN NULL; END IF;
  IF allwrite.event_trigger_notice('CREATE INDEX') IS NOT NULL THEN
    RETURN allwrite.event_trigger_notice('CREATE INDEX');
  END IF;
  index_name := coalesce(index_name, allwrite.choose_index_name(target, ARRAY(SELECT pg_catalog.jsonb_array_elements_text(pg_catalog.jsonb_extract_path(wanted, 'columns')))));
  RETURN pg_catalog.json_build_object('schema', schema_name, 'index', index_name,
    'exists', pg_catalog.to_regclass(pg_catalog.format('%I.%I', schema_name, index_name)) IS NOT NULL,
    'provisional', pg_catalog.concat('allwrite_unique_', pg_catalog.md5(pg_catalog.concat_ws(' ', target, index_name, pg_catalog.current_setting('search_path'), request))));
END $$;

-- Returns a query for a key that two rows share under the index's own operators and collations. One of the rows must meet the condition.
CREATE OR REPLACE FUNCTION allwrite.duplicates_query(index regclass, condition text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('SELECT concat_ws('', '', %1$s) FROM (SELECT ctid AS place, %2$s FROM ONLY %3$s WHERE (%4$s) AND %5$s) a '
                'WHERE EXISTS (SELECT FROM (SELECT ctid AS place, %2$s FROM ONLY %3$s WHERE %4$s) b WHERE b.place <> a.place AND %6$s) LIMIT 1',
           string_agg('a.key' || k, ', ' ORDER BY k),
           string_agg(concat('(', pg_get_indexdef(index, k + 1, false), ')',
             '::' || format_type(CASE WHEN t.typtype <> 'p' THEN t.oid ELSE pg_basetype(a.atttypid)::oid END, -1),
             ' COLLATE ' || nullif(i.indcollation[k], 0)::regcollation, ' AS key', k), ', '),
           i.indrelid::regclass, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true'), condition,
           string_agg(format('b.key%1$s OPERATOR(%2$s.%3$s) a.key%1$s', k, o.oprnamespace::regnamespace, o.oprname), ' AND '))
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) k
    JOIN pg_opclass c ON c.oid = i.indclass[k] JOIN pg_type t ON t.oid = c.opcintype
    JOIN pg_amop m ON m.amopfamily = c.opcfamily AND m.amoplefttype = t.oid AND m.amoprighttype = t.oid AND m.amopstrategy = 3
    JOIN pg_operator o ON o.oid = m.amopopr LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[k]
   WHERE i.indexrelid = index GROUP BY i.indrelid, pg_get_expr(i.indpred, i.indrelid)
$$;

-- Blocks the writers of a table. They queue behind a request for the lock, so it waits only briefly at first, and then tries again.
CREATE OR REPLACE FUNCTION allwrite.lock_between_writers(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  own_timeout text := current_setting('lock_timeout');
  deadline timestamptz := clock_timestamp() + nullif(own_timeout::interval, '0');
BEGIN
  FOR attempt IN 1 .. 2147483647 LOOP
    BEGIN
      PERFORM set_config('lock_timeout', least(50 + 10 * attempt::bigint, 1000)::text, true);
      EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', target);
      PERFORM set_config('lock_timeout', own_timeout, true);
      RETURN;
    EXCEPTION WHEN lock_not_available THEN
      IF clock_timestamp() > deadline THEN RAISE; END IF;
    END;
    PERFORM pg_sleep(0.25);
  END LOOP;
END $$;

-- Gives a provisional index its name, and makes it unique. Its table must have no duplicates. Other nodes replay this call.
CREATE OR REPLACE FUNCTION allwrite.make_unique(provisional regclass, new_name name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
DECLARE target regclass := (SELECT i.indrelid FROM pg_index i WHERE i.indexrelid = provisional); is_valid boolean;
BEGIN
  EXECUTE format('LOCK TABLE ONLY %s IN SHARE MODE', target);
  EXECUTE format('ALTER INDEX %s RENAME TO %I', provisional, new_name);
  UPDATE pg_index SET indisunique = true WHERE indexrelid = provisional RETURNING indisvalid INTO STRICT is_valid;
  -- Only an update of pg_class makes the backends reload the table's indexes.
  UPDATE pg_class SET relhasindex = true WHERE oid = target;
  -- A node that is catching up has not finished the build.
  IF NOT is_valid THEN EXECUTE format('REINDEX INDEX %s', provisional); END IF;
END $$;
REVOKE ALL ON FUNCTION allwrite.make_unique(regclass, name) FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.journal_unique(secret text, provisional regclass, new_name name) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE index record;
BEGIN
  PERFORM allwrite.assert_agent(secret);
  SELECT i.indrelid, c.relnamespace::regnamespace AS schema, provisional::text AS name INTO STRICT index
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid WHERE i.indexrelid = provisional;
  PERFORM allwrite.enter_command('');
  PERFORM allwrite.make_unique(provisional, new_name);
  PERFORM allwrite.journal(format('SELECT allwrite.make_unique(%L, %L)', index.name, new_name), 'allwrite', '{"search_path": "pg_catalog"}',
                           allwrite.locked_tables(), 'value', ARRAY[index.name, format('%s.%I', index.schema, new_name)]);
  PERFORM allwrite.settle_tables(ARRAY[index.indrelid]);
  PERFORM allwrite.check_publications('CREATE INDEX');
  PERFORM allwrite.leave_command();
END $$;

-- Searches the table for duplicates, and makes the index unique if there are none. The whole table is searched while writers continue.
-- Under the lock, only the rows that have been written since then are looked up. It runs as the invoker, and returns false for an index that
-- evaluates the code of users. The join methods are fixed, because the statistics are usually stale after a backfill.
CREATE OR REPLACE FUNCTION allwrite.finish_unique(secret text, provisional_name text, new_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off SET enable_hashjoin = on SET enable_mergejoin = on SET enable_nestloop = off
SET enable_seqscan = on SET enable_indexscan = on SET jit = off @setExact@ AS $$
DECLARE
  provisional regclass;
  horizon xid := pg_snapshot_xmin(allwrite.raw_pg_current_snapshot())::xid;
  index pg_index; duplicate text;
BEGIN
  -- ALTER TYPE replaces the index, so its name is resolved again under the lock.
  EXECUTE format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', (SELECT i.indrelid::regclass FROM pg_index i WHERE i.indexrelid = provisional_name::regclass));
  provisional := provisional_name;
  SELECT * INTO STRICT index FROM pg_index i WHERE i.indexrelid = provisional;
  IF allwrite.by_functions(provisional) OR EXISTS (SELECT FROM pg_depend d JOIN pg_type t ON t.oid = d.refobjid
       WHERE d.classid = 'pg_class'::regclass AND d.objid = provisional AND d.refclassid = 'pg_type'::regclass AND t.typtype NOT IN ('b', 'e')) THEN
    RETURN false;
  END IF;
  EXECUTE allwrite.duplicates_query(provisional, 'true') INTO duplicate;
  IF duplicate IS NULL THEN
    PERFORM allwrite.lock_between_writers(index.indrelid);
    PERFORM set_config('enable_hashjoin', 'off', true), set_config('enable_mergejoin', 'off', true),
      set_config('enable_nestloop', 'on', true), set_config('enable_seqscan', 'off', true);
    EXECUTE allwrite.duplicates_query(provisional, 'age(xmin) <= age($1)') INTO duplicate USING horizon;
  END IF;
  IF duplicate IS NOT NULL THEN
    RAISE EXCEPTION 'could not create unique index "%"', new_name USING ERRCODE = '23505', DETAIL = format('Key (%s)=(%s) is duplicated.',
      (SELECT string_agg(pg_get_indexdef(provisional, k, true), ', ' ORDER BY k) FROM generate_series(1, index.indnkeyatts) k), duplicate);
  END IF;
  PERFORM allwrite.journal_unique(secret, provisional, new_name);
  RETURN true;
END $$;
