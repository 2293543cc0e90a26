/**
 * Checks the constraints that PostgreSQL enforces with triggers, which do not fire for conditional writes (conditional-writes.sql): foreign keys, and
 * deferrable unique and exclusion constraints. It examines only the written rows, and names the change that violates a constraint.
 */

DROP FUNCTION IF EXISTS allwrite.reference_checks(regclass), allwrite.check_written_rows(uuid);

-- Returns the name under which the skipped keys (lost-changes.sql) list a table.
CREATE OR REPLACE FUNCTION allwrite.root_name(target regclass) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$ SELECT coalesce(pg_partition_root(target), target)::text $$;

-- Returns a query for each foreign key from or to a table. It reads the written rows "w", and returns the number and the message of each violation.
CREATE OR REPLACE FUNCTION allwrite.reference_checks(target regclass, skipped jsonb) RETURNS SETOF text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE family oid[] := target::oid || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(target) a); key record;
BEGIN
  FOR key IN
    SELECT f.conname, f.conrelid, f.confrelid, f.conperiod, f.confmatchtype = 'f' AS is_full, k.*,
           CASE WHEN c.relkind = 'r' THEN 'ONLY ' ELSE '' END || f.conrelid::regclass AS children, CASE WHEN p.relkind = 'r' THEN 'ONLY ' ELSE '' END || f.confrelid::regclass AS parents
      FROM pg_constraint f JOIN pg_class c ON c.oid = f.conrelid JOIN pg_class p ON p.oid = f.confrelid CROSS JOIN LATERAL (
        SELECT string_agg(format('c.%I', ca.attname), ', ') AS child_key, string_agg(format('p.%I', pa.attname), ', ') AS parent_key,
               string_agg(allwrite.key_comparison(format('p.%I', pa.attname), f.conpfeqop[s],
                                                  format('c.%I', ca.attname), pa.attcollation), ' AND ') AS refers,
               string_agg(allwrite.key_comparison(format('q.%I', pa.attname), f.conppeqop[s],
                                                  format('p.%I', pa.attname), pa.attcollation), ' AND ') AS is_same,
               string_agg(format('(w.old_row->>%1$L::text)::%2$s AS %1$I', pa.attname, allwrite.past_cast(pa.atttypid, -1)), ', ') AS old_key
          FROM generate_subscripts(f.conkey, 1) s JOIN pg_attribute ca ON ca.attrelid = f.conrelid AND ca.attnum = f.conkey[s]
          JOIN pg_attribute pa ON pa.attrelid = f.confrelid AND pa.attnum = f.confkey[s]) k
     WHERE f.contype = 'f' AND f.conparentid = 0 AND f.conenforced AND (f.conrelid = ANY (family) OR f.confrelid = ANY (family))
  LOOP
    IF key.conperiod THEN
      RETURN NEXT format('SELECT w.number, %L::text FROM w', format('temporal foreign key "%s" cannot be checked', key.conname));
      CONTINUE;
    END IF;
    IF key.conrelid = ANY (family) THEN
      RETURN NEXT format($sql$
        SELECT w.number, pg_catalog.concat('key (', pg_catalog.concat_ws(', ', %1$s), %2$L) FROM w, LATERAL (SELECT %1$s FROM ONLY %3$s c WHERE c.ctid = w.place OFFSET 0) c
         WHERE CASE WHEN pg_catalog.num_nulls(%1$s) = 0 THEN NOT EXISTS (SELECT FROM %4$s p WHERE %5$s) ELSE %6$L AND pg_catalog.num_nonnulls(%1$s) > 0 END$sql$,
        key.child_key, format(') is not present in table %s, which violates foreign key "%s"', key.confrelid::regclass, key.conname), target, key.parents, key.refers, key.is_full);
    END IF;
    IF key.conrelid = ANY (family) AND skipped ? allwrite.root_name(key.confrelid) THEN
      RETURN NEXT format($sql$
        SELECT w.number, pg_catalog.concat('key (', pg_catalog.concat_ws(', ', %1$s), %2$L) FROM w, LATERAL (SELECT %1$s FROM ONLY %3$s c WHERE c.ctid = w.place OFFSET 0) c
         WHERE EXISTS (SELECT FROM (SELECT %4$s FROM pg_catalog.jsonb_array_elements($4->%5$L::text) w (old_row)) p WHERE %6$s)$sql$,
        key.child_key, format(') refers to a row of table %s that a skipped transaction created', key.confrelid::regclass), target, key.old_key, allwrite.root_name(key.confrelid), key.refers);
    END IF;
    IF key.confrelid = ANY (family) THEN
      RETURN NEXT format($sql$
        SELECT w.number, pg_catalog.concat('key (', pg_catalog.concat_ws(', ', %s), %L) FROM w, LATERAL (SELECT %s WHERE w.old_row IS NOT NULL OFFSET 0) p
         WHERE NOT EXISTS (SELECT FROM %s q WHERE %s) AND EXISTS (SELECT FROM %s c WHERE %s)$sql$,
        key.parent_key, format(') is still referenced from table %s by foreign key "%s"', key.conrelid::regclass, key.conname), key.old_key, key.parents, key.is_same, key.children, key.refers);
    END IF;
  END LOOP;
END $$;

-- Returns such a query for each deferrable unique or exclusion constraint of a table.
CREATE OR REPLACE FUNCTION allwrite.deferred_checks(target regclass) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT format($sql$
    SELECT w.number, %1$L::text FROM w, LATERAL (SELECT ctid, %2$s FROM ONLY %3$s WHERE ctid = w.place AND %4$s OFFSET 0) a
     WHERE EXISTS (SELECT FROM (SELECT ctid, %2$s FROM ONLY %3$s WHERE %4$s) b WHERE b.ctid <> a.ctid AND %5$s)$sql$,
    format('the row conflicts with another one under constraint "%s"', k.conname), parts.keys, target, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true'), parts.collides)
    FROM pg_constraint k JOIN pg_index i ON i.indexrelid = k.conindid CROSS JOIN LATERAL (
      SELECT string_agg(format('(%s)%s AS key_%s', pg_get_indexdef(i.indexrelid, s, false), allwrite.collate_clause(i.indcollation[s - 1]), s), ', ') AS keys,
             string_agg(format('(b.key_%1$s OPERATOR(%2$s.%3$s) a.key_%1$s OR %4$L AND pg_catalog.num_nulls(a.key_%1$s, b.key_%1$s) = 2)', s, e.oprnamespace::regnamespace, e.oprname, i.indnullsnotdistinct), ' AND ') AS collides
        FROM generate_series(1, i.indnkeyatts) s JOIN pg_opclass c ON c.oid = i.indclass[s - 1]
        JOIN pg_operator e ON e.oid = coalesce(k.conexclop[s], (
          SELECT m.amopopr FROM pg_amop m WHERE m.amopfamily = c.opcfamily AND m.amoplefttype = c.opcintype AND m.amoprighttype = c.opcintype AND m.amopstrategy = 3))) parts
   WHERE k.conrelid = target AND k.contype IN ('p', 'u', 'x') AND k.condeferrable
$$;

-- Returns the changes of a request whose rows violate one of these constraints or refer to a skipped key, and forgets the written rows.
CREATE OR REPLACE FUNCTION allwrite.check_written_rows(request uuid, skipped jsonb) RETURNS SETOF allwrite.row_match
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off @setParsing@ AS $$
DECLARE written record; query text;
BEGIN
  FOR written IN SELECT w.relation, array_agg(DISTINCT w.number) AS numbers FROM allwrite.written_row w WHERE w.request = check_written_rows.request GROUP BY w.relation LOOP
    FOR query IN SELECT format($sql$
        WITH w AS NOT MATERIALIZED (SELECT w.* FROM pg_catalog.unnest($3) u (number), LATERAL (SELECT * FROM allwrite.written_row w WHERE w.request = $1 AND w.relation = $2 AND w.number = u.number OFFSET 0) w)
        SELECT v.number, NULL::tid, v.message COLLATE pg_catalog."default", NULL::jsonb FROM (%s) v (number, message)$sql$, c.query)
      FROM unnest(ARRAY(SELECT allwrite.reference_checks(written.relation, skipped) UNION ALL SELECT allwrite.deferred_checks(written.relation))) c (query) ORDER BY 1
    LOOP
      PERFORM allwrite.use_journal_path(true);
      RETURN QUERY EXECUTE query USING request, written.relation, written.numbers, skipped;
      PERFORM allwrite.use_journal_path(false);
    END LOOP;
  END LOOP;
  DELETE FROM allwrite.written_row w WHERE w.request = check_written_rows.request;
END $$;

REVOKE ALL ON FUNCTION allwrite.root_name, allwrite.reference_checks, allwrite.deferred_checks, allwrite.check_written_rows FROM PUBLIC;
