/**
 * PostgreSQL's rule turns an UPDATE of pg_settings into a call of set_config(). This version of the rule first applies
 * the restrictions of SET (statement/settings/set-and-show.ts), so they also hold for parameters and inside functions.
 */

CREATE OR REPLACE FUNCTION allwrite.checked_setting(name text, value text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- The agent emulates the first, and must know about a change of the second before the next statement.
  IF name IN ('default_transaction_read_only', 'transaction_read_only') THEN
    RAISE EXCEPTION 'changing parameter "%" through pg_settings is not supported', name USING ERRCODE = '0A000',
      HINT = 'Use SET.';
  ELSIF value IS NOT NULL AND name = ANY ('{@protectedSettings@}')
     OR name = 'standard_conforming_strings' AND value ~* '^(f|n|of|0)'
     OR name = 'client_encoding' AND regexp_replace(lower(value), '[^a-z0-9]', '', 'g') ~ '@unsafeEncoding@' THEN
    RAISE EXCEPTION 'setting parameter "%" to "%" is not supported', name, value USING ERRCODE = '0A000',
      HINT = 'Leave the parameter unchanged.';
  END IF;
  RETURN value;
END $$;

SET LOCAL allow_system_table_mods = on;
CREATE OR REPLACE VIEW pg_catalog.pg_settings AS
SELECT name, CASE name WHEN 'max_prepared_transactions' THEN '0' ELSE setting END AS setting, unit, category,
       short_desc, extra_desc, context, vartype, source, min_val, max_val, enumvals, boot_val, reset_val, sourcefile,
       sourceline, pending_restart
  FROM pg_show_all_settings();
CREATE OR REPLACE RULE pg_settings_u AS ON UPDATE TO pg_catalog.pg_settings WHERE new.name = old.name
  DO SELECT set_config(old.name, allwrite.checked_setting(old.name, new.setting), false);
SET LOCAL allow_system_table_mods = off;
