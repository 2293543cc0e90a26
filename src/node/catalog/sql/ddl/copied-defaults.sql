/**
 * Defaults that the other nodes copy from the origin, by an ALTER … SET DEFAULT that follows the command in its record.
 *
 * PostgreSQL turns `DEFAULT 'now()'` or `'today'` into a constant when it parses the command, so each node would store a different one (ADR 62).
 * The defaults that origin-only.sql removes from the command's text are restored in the same way.
 */

-- Returns whether SQL text may match a pattern for words, even if a string constant has several parts or spells a letter with an escape.
CREATE OR REPLACE FUNCTION allwrite.may_spell(statement text, pattern text) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT statement ~* pattern OR (strpos(statement, '''') > 0 OR strpos(statement, chr(92)) > 0) AND (
    regexp_replace(regexp_replace(statement, '\\[bfnrt]', ' ', 'g'), '''\s*\n\s*''|\\', '', 'g') ~* pattern
      OR statement ~* '\mu&''|\me''[^'']*(?<!\\)\\(x[4-7]|1[0-7]{2}|u0+[4-7][0-9a-f])')
$$;

-- Returns whether a date in this text may depend on when it is parsed. A false positive only costs a statement that changes nothing.
CREATE OR REPLACE FUNCTION allwrite.names_moment(statement text) RETURNS boolean
LANGUAGE sql IMMUTABLE RETURN allwrite.may_spell(statement, '\m(now|today|tomorrow|yesterday)\M');

-- The same without calls of now() outside of quotes, for commands that are rejected if they store such a date.
CREATE OR REPLACE FUNCTION allwrite.may_have_relative_date(statement text) RETURNS boolean
LANGUAGE sql IMMUTABLE
RETURN allwrite.may_spell(statement, '[''$](?:[][(){},"\s\d:.+/-]|infinity|epoch|[ap]m|utc)*(now|today|tomorrow|yesterday)\M(?!\s*\((?!\s*\)\s*[''$]))');

-- actor: the role that ran the command. relations: those that it has changed. removed: the columns whose default the replay lacks.
DROP FUNCTION IF EXISTS allwrite.journal_defaults(text, oid[], name[], jsonb);
CREATE OR REPLACE FUNCTION allwrite.journal_defaults(statement text, actor text, relations oid[], removed name[], settings jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp @setExact@ AS $$
DECLARE dated boolean := allwrite.names_moment(statement); since bigint; command text; oids jsonb;
BEGIN
  IF NOT dated AND removed = '{}' THEN RETURN; END IF;
  since := allwrite.last_checkpoint();
  FOR command, oids IN
    SELECT format('ALTER TABLE ONLY %I.%I ALTER %I SET DEFAULT %s', n.nspname, c.relname, a.attname,
      pg_get_expr(d.adbin, d.adrelid)),
           allwrite.oid_list(d.oid::bigint - 1, d.oid::bigint) || jsonb_build_object('allwrite.first_oid', d.oid::text)
      FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
        JOIN pg_class c ON c.oid = d.adrelid JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE d.adrelid = ANY (relations) AND a.attgenerated = '' AND c.relpersistence <> 't' AND allwrite.written_after(d.xmin, d.cmin, since)
       AND (a.attname = ANY (removed) OR dated AND allwrite.has_clock_constant(d.adbin::text))
    UNION ALL
    SELECT format('ALTER DOMAIN %I.%I SET DEFAULT %s', n.nspname, t.typname, pg_get_expr(t.typdefaultbin, 0)), '{}'
      FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
     WHERE dated AND statement ~* '\mdomain\M' AND t.typtype = 'd' AND n.oid <> pg_my_temp_schema()
       AND allwrite.written_after(t.xmin, t.cmin, since) AND allwrite.has_clock_constant(t.typdefaultbin::text) LOOP
    PERFORM allwrite.journal(command, actor, settings || oids || '@exact@'::jsonb
      || '{"search_path": "pg_catalog", "array_nulls": "on", "transform_null_equals": "off"}', '{}', 'value');
  END LOOP;
END $$;
REVOKE ALL ON FUNCTION allwrite.journal_defaults(text, text, oid[], name[], jsonb) FROM PUBLIC;

-- Returns whether the running command has stored a constant of these types in an expression other than a default.
CREATE OR REPLACE FUNCTION allwrite.stores_constant(types oid[]) RETURNS boolean
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM (SELECT allwrite.last_checkpoint() AS since OFFSET 0) s, (
      SELECT ev_action AS tree, xmin, cmin FROM pg_rewrite UNION ALL SELECT ev_qual, xmin, cmin FROM pg_rewrite
      UNION ALL SELECT d.adbin, d.xmin, d.cmin FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE a.attgenerated <> ''
      UNION ALL SELECT polqual, xmin, cmin FROM pg_policy UNION ALL SELECT polwithcheck, xmin, cmin FROM pg_policy
      UNION ALL SELECT prosqlbody, xmin, cmin FROM pg_proc WHERE oid >= 16384 UNION ALL SELECT proargdefaults, xmin, cmin FROM pg_proc WHERE oid >= 16384
      UNION ALL SELECT indexprs, xmin, cmin FROM pg_index UNION ALL SELECT indpred, xmin, cmin FROM pg_index
      UNION ALL SELECT conbin, xmin, cmin FROM pg_constraint UNION ALL SELECT tgqual, xmin, cmin FROM pg_trigger
      UNION ALL SELECT partexprs, xmin, cmin FROM pg_partitioned_table UNION ALL SELECT prqual, xmin, cmin FROM pg_publication_rel
      UNION ALL SELECT stxexprs, xmin, cmin FROM pg_statistic_ext) x
     WHERE CASE WHEN allwrite.written_after(x.xmin, x.cmin, s.since) THEN allwrite.constant_types(x.tree::text) && types END)
$$;
REVOKE ALL ON FUNCTION allwrite.stores_constant(oid[]) FROM PUBLIC;
