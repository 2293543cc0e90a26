/**
 * Keeps the agent's objects out of dumps. `pg_dump` omits members of extensions, so they are all registered as members
 * of plpgsql, the one extension that every server has. (A dedicated extension would appear in the dump by name.)
 * PostgreSQL does not drop a member on its own, so the objects are released before the schema is reinstalled.
 *
 * @module
 */

/**
 * Matches Allwrite's members, excluding the extension's own language and its functions in pg_catalog. `d` is pg_depend.
 */
const ours = `d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e' AND d.refobjid = (SELECT oid FROM pg_extension WHERE extname = 'plpgsql')
  AND d.classid <> 'pg_language'::regclass
  AND NOT (d.classid = 'pg_proc'::regclass AND d.objid IN (SELECT oid FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace))`

export const releaseMembersSql = `DELETE FROM pg_depend d WHERE ${ours}`

/** If start-up installed nothing, all objects are already registered and this writes nothing. */
const membersSql = `DO $members$
DECLARE has_privileges boolean;
BEGIN
  WITH added AS (INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
  SELECT o.classid, o.objid, 0, 'pg_extension'::regclass, e.oid, 0, 'e'
    FROM pg_extension e, (
      SELECT 'pg_namespace'::regclass, oid FROM pg_namespace WHERE nspname = 'allwrite'
      UNION ALL SELECT 'pg_class'::regclass, oid FROM pg_class WHERE relnamespace = 'allwrite'::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'S')
      UNION ALL SELECT 'pg_proc'::regclass, oid FROM pg_proc WHERE pronamespace = 'allwrite'::regnamespace
      UNION ALL SELECT 'pg_type'::regclass, oid FROM pg_type WHERE typnamespace = 'allwrite'::regnamespace AND typrelid = 0 AND typcategory <> 'A'
      UNION ALL SELECT 'pg_event_trigger'::regclass, t.oid FROM pg_event_trigger t JOIN pg_proc p ON p.oid = t.evtfoid WHERE p.pronamespace = 'allwrite'::regnamespace
      UNION ALL SELECT 'pg_publication'::regclass, oid FROM pg_publication WHERE pubname = 'allwrite'
      UNION ALL SELECT 'pg_subscription'::regclass, s.oid FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
                 WHERE s.subname = 'allwrite' AND d.datname = current_database()) o (classid, objid)
   WHERE e.extname = 'plpgsql' AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = o.classid AND d.objid = o.objid AND ${ours})
  RETURNING classid)
  SELECT bool_or(classid <> ALL ('{pg_publication, pg_subscription}'::regclass[])) INTO has_privileges FROM added;
  IF has_privileges IS NOT TRUE THEN RETURN; END IF;

  -- Privileges that were there from the beginning are left out, too.
  DELETE FROM pg_init_privs i USING pg_depend d WHERE d.classid = i.classoid AND d.objid = i.objoid AND ${ours};
  INSERT INTO pg_init_privs (objoid, classoid, objsubid, privtype, initprivs)
  SELECT d.objid, d.classid, a.subid, 'e', a.acl
    FROM pg_depend d, LATERAL (
      SELECT 0, nspacl FROM pg_namespace WHERE d.classid = 'pg_namespace'::regclass AND oid = d.objid
      UNION ALL SELECT 0, relacl FROM pg_class WHERE d.classid = 'pg_class'::regclass AND oid = d.objid
      UNION ALL SELECT attnum, attacl FROM pg_attribute WHERE d.classid = 'pg_class'::regclass AND attrelid = d.objid
      UNION ALL SELECT 0, proacl FROM pg_proc WHERE d.classid = 'pg_proc'::regclass AND oid = d.objid
      UNION ALL SELECT 0, typacl FROM pg_type WHERE d.classid = 'pg_type'::regclass AND oid = d.objid) a (subid, acl)
   WHERE a.acl IS NOT NULL AND ${ours};
END $members$`

/** Registers the objects that are not yet members. */
export const registerExtensionMembers = async (client: { query(sql: string): Promise<unknown> }): Promise<void> => {
  await client.query(`BEGIN; SET LOCAL search_path = pg_catalog; ${membersSql}; COMMIT`)
}
