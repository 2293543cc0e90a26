/** Converts between the OIDs and the names of locked objects (object-ids.ts). Neither function locks the object. */

-- Returns the qualified name, or NULL if no other node can have the object under this name.
CREATE OR REPLACE FUNCTION allwrite.object_name(catalog oid, object oid) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT CASE WHEN name <> object::text AND name !~ '^pg_(toast_)?temp_' THEN name END FROM (SELECT CASE catalog::regclass
    WHEN 'pg_class'::regclass THEN object::regclass::text WHEN 'pg_type'::regclass THEN object::regtype::text
    WHEN 'pg_proc'::regclass THEN object::regprocedure::text WHEN 'pg_namespace'::regclass THEN object::regnamespace::text
    WHEN 'pg_authid'::regclass THEN object::regrole::text END) found (name)
$$;

-- Returns the local OID of another node's object. If the name is unknown here, the object keeps its OID, unless a local object has that OID.
CREATE OR REPLACE FUNCTION allwrite.object_id(catalog oid, remote oid, name text) RETURNS oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE named oid; taken boolean;
BEGIN
  -- A database has the same OID on all nodes.
  IF catalog = 'pg_database'::regclass THEN RETURN remote; END IF;
  named := CASE catalog::regclass
    WHEN 'pg_class'::regclass THEN to_regclass(name)::oid WHEN 'pg_type'::regclass THEN to_regtype(name)::oid
    WHEN 'pg_proc'::regclass THEN (SELECT p.oid FROM pg_proc p WHERE p.proname = (parse_ident(name, false))[2] AND p.oid::regprocedure::text = name)
    WHEN 'pg_namespace'::regclass THEN to_regnamespace(name)::oid WHEN 'pg_authid'::regclass THEN to_regrole(name)::oid END;
  IF named IS NOT NULL THEN RETURN named; END IF;
  EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE oid = $1)',
                 CASE catalog WHEN 'pg_largeobject'::regclass THEN 'pg_largeobject_metadata' ELSE catalog::regclass END) INTO taken USING remote;
  RETURN CASE WHEN NOT taken THEN remote END;
END $$;
REVOKE ALL ON FUNCTION allwrite.object_name(oid, oid), allwrite.object_id(oid, oid, text) FROM PUBLIC;
