/**
 * Replaces the C functions of extensions that would give wrong results in a cluster. Each node does that itself,
 * after DDL and when the agent starts (settle.sql).
 *
 * - The trigger function of tcn would notify only the listeners of its own node.
 * - The functions of sslinfo would describe the agent's connection to the server.
 * - The functions of pg_surgery would change the rows of one node.
 * - The functions of pg_stat_statements would cover one node, and include the agent's statements.
 */

CREATE OR REPLACE FUNCTION allwrite.replace_extension_functions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE plpgsql oid;
BEGIN
  PERFORM allwrite.replace_statement_functions();
  IF NOT EXISTS (SELECT FROM pg_proc p
                  WHERE p.proname IN ('triggered_change_notification', 'ssl_is_used', 'heap_force_kill')
                   AND p.probin IS NOT NULL) THEN
    RETURN;
  END IF;
  plpgsql := (SELECT l.oid FROM pg_language l WHERE l.lanname = 'plpgsql');
  UPDATE pg_proc SET prolang = plpgsql, probin = NULL, prosrc = $body$
DECLARE payload pg_catalog.text; key_column pg_catalog.name; key_value pg_catalog.text;
BEGIN
  IF tg_when OPERATOR(pg_catalog.<>) 'AFTER' OR tg_level OPERATOR(pg_catalog.<>) 'ROW'
    OR tg_nargs OPERATOR(pg_catalog.>) 1 THEN
    RAISE trigger_protocol_violated USING MESSAGE =
      'triggered_change_notification: must be an AFTER trigger for each row, with at most one parameter';
  END IF;
  FOR key_column IN
    SELECT a.attname FROM pg_catalog.pg_constraint k, pg_catalog.unnest(k.conkey) WITH ORDINALITY part (number, place),
      pg_catalog.pg_attribute a
     WHERE k.conrelid OPERATOR(pg_catalog.=) tg_relid AND k.contype OPERATOR(pg_catalog.=) 'p'
       AND a.attrelid OPERATOR(pg_catalog.=) tg_relid AND a.attnum OPERATOR(pg_catalog.=) part.number
     ORDER BY part.place
  LOOP
    EXECUTE pg_catalog.format('SELECT pg_catalog.concat(($1).%I)', key_column) INTO key_value
      USING CASE WHEN tg_op OPERATOR(pg_catalog.=) 'INSERT' THEN NEW ELSE OLD END;
    payload := pg_catalog.format('%s,"%s"=''%s''', payload, pg_catalog.replace(key_column, '"', '""'),
      pg_catalog.replace(key_value, '''', ''''''));
  END LOOP;
  IF payload IS NULL THEN
    RAISE trigger_protocol_violated USING MESSAGE = 'triggered_change_notification: the table must have a primary key';
  END IF;
  PERFORM pg_catalog.pg_notify(coalesce(tg_argv[0], 'tcn'),
    pg_catalog.format('"%s",%s%s', pg_catalog.replace(tg_table_name, '"', '""'), pg_catalog.left(tg_op, 1), payload));
  RETURN NULL;
END $body$
   WHERE proname = 'triggered_change_notification' AND probin = '$libdir/tcn';
  UPDATE pg_proc SET prolang = plpgsql, probin = NULL, prosrc = $body$
BEGIN
  RAISE feature_not_supported USING MESSAGE = 'sslinfo is not supported in a cluster',
    DETAIL = 'TLS connections end at a proxy or an agent, so the server cannot describe them.',
    HINT = 'To require TLS, use hostssl lines in pg_hba.conf.';
END $body$
   WHERE oid >= 16384 AND probin = '$libdir/sslinfo';
  UPDATE pg_proc SET prolang = plpgsql, probin = NULL, prosrc = $body$
BEGIN
  RAISE feature_not_supported USING MESSAGE = 'pg_surgery is not supported in a cluster',
    DETAIL = 'It would change the rows of only one node.',
    HINT = 'To rebuild a damaged node from the others, stop it and delete its directory.';
END $body$
   WHERE oid >= 16384 AND probin = '$libdir/pg_surgery';
END $$;
REVOKE ALL ON FUNCTION allwrite.replace_extension_functions() FROM PUBLIC;
