/**
 * Chooses each table's replica identity (ADR 70). A table gets the identity that its owner declared, unless certification or backtrack needs more old
 * values (RULES 6), or PostgreSQL would reject its updates.
 *
 * The effective identity depends only on the declared one and on the schema, so all nodes arrive at the same. The declared identity is kept in the catalogs:
 *
 * - USING INDEX: pg_index.indisreplident, which PostgreSQL ignores while relreplident is not 'i'.
 * - FULL: a dependency of the table on the column pg_class.relreplident. PostgreSQL removes it with the table, and pg_dump ignores it.
 * - DEFAULT and NOTHING: neither.
 */

CREATE OR REPLACE FUNCTION allwrite.declares_full_identity(target oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (SELECT FROM (SELECT * FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = target OFFSET 0) d
                  WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = 'pg_class'::regclass)
$$;

CREATE OR REPLACE FUNCTION allwrite.set_declares_full_identity(target regclass, declared boolean) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  DELETE FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = target AND refclassid = 'pg_class'::regclass AND refobjid = 'pg_class'::regclass;
  INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
  SELECT a.attrelid, target, 0, a.attrelid, a.attrelid, a.attnum, 'n' FROM pg_attribute a WHERE declared AND a.attrelid = 'pg_class'::regclass AND a.attname = 'relreplident';
$$;

-- Whether the old values of the table's declared identity index include those of all its unique indexes. Stored generated columns are not applied
-- (ADR 24), so they cannot identify a row.
CREATE OR REPLACE FUNCTION allwrite.identity_index_suffices(target oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM pg_index k, LATERAL (SELECT (k.indkey::int2[])[0:k.indnkeyatts - 1]) AS identity (columns)
     WHERE k.indrelid = target AND k.indisreplident AND k.indisvalid
       AND (k.indisprimary OR NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = ANY (identity.columns) AND a.attgenerated <> ''))
       AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND (i.indisunique OR i.indisexclusion)
                          AND (i.indisexclusion OR NOT i.indimmediate OR i.indpred IS NOT NULL OR NOT (i.indkey::int2[])[0:i.indnkeyatts - 1] <@ identity.columns)))
$$;

CREATE OR REPLACE FUNCTION allwrite.settle_identities(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE target record; key "char"; effective "char";
BEGIN
  FOR target IN
    SELECT c.oid, c.relreplident, i.*, EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v' AND NOT a.attisdropped) AS has_virtual,
           NOT c.relispartition AND EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = c.oid) AS inherits
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
        SELECT bool_or(indisprimary AND indimmediate AND NOT indisexclusion) AS has_key, bool_or(indisunique AND NOT indisprimary OR indisexclusion) AS has_other,
               bool_or(indisreplident) AS has_identity_index FROM pg_index WHERE indrelid = c.oid) i
     WHERE c.oid = ANY (relations) AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
       AND n.nspname NOT IN ('pg_catalog', 'pg_toast', 'information_schema', 'allwrite') LOOP
    key := CASE WHEN target.has_identity_index AND allwrite.identity_index_suffices(target.oid) THEN 'i' WHEN target.has_key THEN 'd' END;
    effective := CASE
      WHEN key IS NULL THEN 'f'
      -- Under FULL, PostgreSQL rejects the updates of a table with a virtual column. Unknown old values then cause a table-level key.
      WHEN target.has_virtual THEN key
      WHEN key = 'd' AND target.has_other OR target.inherits OR allwrite.keeps_past(target.oid) THEN 'f'
      WHEN allwrite.declares_full_identity(target.oid) THEN 'f'
      ELSE key END;
    IF effective <> target.relreplident THEN UPDATE pg_class SET relreplident = effective WHERE oid = target.oid; END IF;
  END LOOP;
END $$;

-- Runs on the origin node after ALTER TABLE, before the tables are settled. Declaring FULL for a table that already has it changes no catalog, so the
-- statement's text shows whether it sets the identity. A false match at worst keeps FULL for a table that already has it.
CREATE OR REPLACE FUNCTION allwrite.declare_identity(statement text, altered oid[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE target record; effective "char";
BEGIN
  IF statement !~* '\mreplica(\s|--[^\n]*|/\*.*\*/)+identity\M' THEN RETURN; END IF;
  FOR target IN SELECT c.oid, c.relname, c.relreplident AS declared, n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                 WHERE c.oid = ANY (altered) AND c.relkind IN ('r', 'p') LOOP
    PERFORM allwrite.set_declares_full_identity(target.oid, target.declared = 'f');
    PERFORM allwrite.journal(format('SELECT allwrite.set_declares_full_identity(%L, %L)', format('%I.%I', target.nspname, target.relname), target.declared = 'f'),
                             'allwrite', '{"search_path": "pg_catalog"}', ARRAY[concat(target.nspname, '.', target.relname)], 'value');
    PERFORM allwrite.settle_identities(ARRAY[target.oid]);
    effective := (SELECT c.relreplident FROM pg_class c WHERE c.oid = target.oid);
    CONTINUE WHEN effective = target.declared;
    RAISE NOTICE 'table "%" uses REPLICA IDENTITY % in a cluster', target.relname, CASE effective WHEN 'f' THEN 'FULL' ELSE 'DEFAULT' END USING DETAIL = CASE
      WHEN effective = 'f' THEN 'Conflict detection or backtrack needs more old values than the requested identity provides.'
      WHEN target.declared = 'n' THEN 'Other nodes need the primary key to apply updates and deletes.'
      WHEN target.declared = 'i' THEN 'The index does not cover the primary key and all other unique indexes.'
      ELSE 'Under FULL, PostgreSQL rejects updates of a replicated table that has a virtual generated column.' END;
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.set_declares_full_identity(regclass, boolean), allwrite.settle_identities(oid[]), allwrite.declare_identity(text, oid[]) FROM PUBLIC;
