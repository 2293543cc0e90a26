/**
 * Builds an index from the live rows only.
 *
 * PostgreSQL also indexes the deleted rows that an older snapshot can still see. If a session on this node has such a snapshot, the build
 * meets rows that the origin's did not. Their values may be too large for the index, or make its expression fail. The index is
 * therefore built with an additional predicate that excludes them. Older snapshots then do not use the index.
 */

-- Runs as the table's owner, like all of an index's expressions. The table's new indexes may still be empty.
CREATE OR REPLACE FUNCTION allwrite.is_visible_row(relation oid, place tid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_tidscan = on SET enable_seqscan = off SET enable_indexscan = off SET enable_bitmapscan = off AS $$
DECLARE visible boolean;
BEGIN
  EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s WHERE ctid = $1)', relation::regclass) INTO visible USING place;
  RETURN visible;
END $$;

-- Most rows have never been deleted or locked, and need no query.
CREATE OR REPLACE FUNCTION allwrite.is_live_row(relation oid, place tid, deleter xid) RETURNS boolean
LANGUAGE sql RETURN deleter = '0'::xid OR allwrite.is_visible_row(relation, place);

-- The type has no input function. byteasend() returns a copy of any variable-length value.
CREATE OR REPLACE FUNCTION allwrite.to_node_tree(text) RETURNS pg_node_tree LANGUAGE internal IMMUTABLE STRICT AS 'byteasend';
REVOKE ALL ON FUNCTION allwrite.to_node_tree(text) FROM PUBLIC;

-- The stored form of "is_live_row(tableoid, ctid, xmax) AND predicate". CREATE INDEX rejects system columns.
CREATE OR REPLACE FUNCTION allwrite.live_predicate(predicate text) RETURNS pg_node_tree
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.to_node_tree(CASE WHEN predicate IS NULL THEN call ELSE format('{BOOLEXPR :boolop and :args (%s %s) :location -1}', call, predicate) END)
    FROM format('{FUNCEXPR :funcid %s :funcresulttype 16 :funcretset false :funcvariadic false :funcformat 0 :funccollid 0 :inputcollid 0 :args (%s) :location -1}',
           'allwrite.is_live_row(oid, tid, xid)'::regprocedure::oid,
           (SELECT string_agg(format('{VAR :varno 1 :varattno %1$s :vartype %2$s :vartypmod -1 :varcollid 0 :varnullingrels (b) :varlevelsup 0 :varreturningtype 0 '
                                     ':varnosyn 1 :varattnosyn %1$s :location -1}', a.attnum, a.atttypid), ' ' ORDER BY c.nth)
              FROM unnest('{tableoid, ctid, xmax}'::name[]) WITH ORDINALITY AS c (name, nth)
              JOIN pg_attribute a ON a.attrelid = 'pg_class'::regclass AND a.attname = c.name)) AS call
$$;
REVOKE ALL ON FUNCTION allwrite.live_predicate(text) FROM PUBLIC;

-- A backend never reloads the predicate of an index that its transaction has created. This therefore builds a copy, and takes over its file.
CREATE OR REPLACE FUNCTION allwrite.reindex_live_rows(index regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE copy oid := pg_nextoid('pg_class', 'oid', 'pg_class_oid_index'); class pg_class; attribute pg_attribute; definition pg_index; opened jsonb; step text;
BEGIN
  SELECT * INTO STRICT class FROM pg_class c WHERE c.oid = index;
  class.oid := copy; class.relfilenode := copy; class.relname := 'allwrite_live_' || copy; class.relispartition := false;
  INSERT INTO pg_class SELECT class.*;
  FOR attribute IN SELECT * FROM pg_attribute a WHERE a.attrelid = index LOOP
    attribute.attrelid := copy;
    INSERT INTO pg_attribute SELECT attribute.*;
  END LOOP;
  SELECT * INTO STRICT definition FROM pg_index i WHERE i.indexrelid = index;
  definition.indexrelid := copy; definition.indpred := allwrite.live_predicate(definition.indpred::text);
  -- The planner must not read the copy during the build.
  definition.indisvalid := false; definition.indisprimary := false; definition.indisexclusion := false; definition.indisreplident := false;
  INSERT INTO pg_index SELECT definition.*;

  opened := allwrite.open_to_owner(definition.indrelid, allwrite.spare_oid(true));
  EXECUTE format('REINDEX INDEX %s', copy::regclass);
  FOR step IN SELECT jsonb_array_elements_text(opened -> 'undo') LOOP EXECUTE step; END LOOP;

  UPDATE pg_class c SET relfilenode = other.relfilenode, relpages = other.relpages, reltuples = other.reltuples
    FROM pg_class other WHERE (c.oid, other.oid) IN ((index, copy), (copy, index));
  UPDATE pg_index SET indcheckxmin = true WHERE indexrelid = index;
  -- DROP INDEX locks its table against readers.
  UPDATE pg_index SET indrelid = 'allwrite.stubbed_function'::regclass WHERE indexrelid = copy;
  EXECUTE format('DROP INDEX %s', copy::regclass);
  -- Only an update of pg_class makes this backend reload the table's indexes.
  UPDATE pg_class SET relhasindex = true WHERE oid = definition.indrelid;
END $$;
REVOKE ALL ON FUNCTION allwrite.reindex_live_rows(regclass) FROM PUBLIC;
