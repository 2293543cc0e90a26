/**
 * Proofs that an expression is a function of its row and of the replicated settings, so that every node may evaluate it.
 *
 * All tests are allowlists: an expression that is not recognised counts as nondeterministic, and only the origin node evaluates it (origin-only.sql).
 * A function written in SQL or a procedural language is never trusted, because IMMUTABLE is only its author's claim.
 */

-- The functions that a stored query or expression calls, including those of its operators.
CREATE OR REPLACE FUNCTION allwrite.tree_functions(tree text) RETURNS SETOF oid
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT m[1]::oid FROM regexp_matches(tree, ':(?:funcid|opfuncid|startInRangeFunc|endInRangeFunc) (\d+)', 'g') m WHERE m[1] <> '0'
  UNION SELECT o.oprcode::oid FROM regexp_matches(tree, ':(?:opno|eqop|sortop) (\d+)', 'g') m JOIN pg_operator o ON o.oid = m[1]::oid
$$;

-- Returns the types that the constants of a stored expression contain. A null contains none.
CREATE OR REPLACE FUNCTION allwrite.constant_types(tree text) RETURNS oid[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN allwrite.contained_types(ARRAY(
    SELECT m[1]::oid FROM regexp_matches(tree, ':consttype (\d+) [^{}]* :constisnull false', 'g') m));
END $$;

-- Returns whether a stored expression contains a date or time constant, which may have been written as 'now' or 'today'.
CREATE OR REPLACE FUNCTION allwrite.has_clock_constant(tree text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT allwrite.constant_types(tree) && ARRAY[@clockTypes@]::oid[]
$$;

CREATE OR REPLACE FUNCTION allwrite.is_deterministic_function(function oid) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
     WHERE p.oid = function AND p.pronamespace <> pg_my_temp_schema()
       AND CASE WHEN p.oid >= 16384 THEN l.lanname IN ('c', 'internal') AND p.provolatile = 'i'
                ELSE p.provolatile = 'i' OR p.provolatile = 's' AND p.proname ~ '^(@settingsOnlyFunctions@)$' END)
$$;

-- The given types and all types that their values contain.
CREATE OR REPLACE FUNCTION allwrite.contained_types(types oid[]) RETURNS oid[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT @containedTypes@
$$;

-- Returns whether every node converts a value to these types in the same way. depth ends the recursion if a domain's CHECK casts to the domain.
CREATE OR REPLACE FUNCTION allwrite.are_deterministic_types(types oid[], depth integer DEFAULT 0) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE contained oid[] := allwrite.contained_types(types);
BEGIN
  RETURN depth < 8 AND NOT EXISTS (
      SELECT FROM pg_type t WHERE t.oid = ANY (contained) AND (t.typnamespace = pg_my_temp_schema() OR t.oid IN (@objectIdTypes@)))
    AND NOT EXISTS (
      SELECT FROM (SELECT conbin FROM pg_constraint WHERE contypid = ANY (contained) OFFSET 0) k
       WHERE NOT allwrite.is_deterministic_tree(k.conbin::text, depth + 1));
END $$;

-- tree: a stored expression (pg_node_tree) as text; NULL stands for no expression.
CREATE OR REPLACE FUNCTION allwrite.is_deterministic_tree(tree text, depth integer DEFAULT 0) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE results oid[];
BEGIN
  IF tree IS NULL THEN RETURN true; END IF;
  IF tree ~ ':varattno -' OR tree ~ '\{(?!(@pureNodes@) )[A-Z]'
     OR EXISTS (SELECT FROM allwrite.tree_functions(tree) f WHERE NOT allwrite.is_deterministic_function(f)) THEN
    RETURN false;
  END IF;
  results := ARRAY(SELECT DISTINCT m[1]::oid FROM regexp_matches(tree, ':resulttype (\d+)', 'g') m);
  IF cardinality(results) = 0 THEN RETURN true; END IF;
  -- A string that is cast to a date may say 'today'.
  RETURN NOT (tree ~ '\{COERCEVIAIO ' AND allwrite.contained_types(results) && ARRAY[@clockTypes@]::oid[])
     AND allwrite.are_deterministic_types(results, depth);
END $$;

-- Every name that SQL text may contain. Words inside strings and comments are included, which errs on the safe side.
CREATE OR REPLACE FUNCTION allwrite.names_in(source text) RETURNS name[]
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT lower(m[1] COLLATE "C")::name FROM regexp_matches(source, '[\w$\u0080-\U0010FFFF]+', 'g') m
               UNION SELECT piece::name FROM string_to_table(source, '"') piece)
$$;

-- The same proof for an expression that PostgreSQL does not store (USING), from the names in its text. Each name stands for all objects that
-- have it, in any schema.
CREATE OR REPLACE FUNCTION allwrite.is_deterministic_text(source text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  names name[] := allwrite.names_in(source);
  -- Many built-in functions share their name with ordinary columns (age, version), so only calls count. A comment could hide the parenthesis.
  called name[] := CASE WHEN source ~ '--|/\*' THEN names ELSE allwrite.names_in((
    SELECT string_agg(m[1], ' ') FROM regexp_matches(source, '\.\s*"?\w+|\w+"?\s*\(', 'g') m)) END;
BEGIN
  IF source ~* '""|\mu&|''\s*(now|today|tomorrow|yesterday)\M' OR names && '{@sessionKeywords@}' THEN RETURN false; END IF;
  RETURN NOT EXISTS (
      SELECT FROM (SELECT oid, proname FROM pg_proc WHERE proname = ANY (names) OFFSET 0) p
       WHERE (p.oid >= 16384 OR p.proname = ANY (called)) AND NOT allwrite.is_deterministic_function(p.oid))
    AND NOT EXISTS (
      SELECT FROM (SELECT oprname, oprcode FROM pg_operator WHERE oid >= 16384 OFFSET 0) o
       WHERE (strpos(source, o.oprname) > 0 OR source ~* '!=|\m(i?like|similar|in|between|nullif|case|distinct)\M' AND o.oprname ~ '^([<>=]+|!?~~?\*?)$')
         AND NOT allwrite.is_deterministic_function(o.oprcode))
    AND allwrite.are_deterministic_types(ARRAY(SELECT t.oid FROM pg_type t WHERE t.typname = ANY (names)));
END $$;

-- Returns whether a type change may call a user-defined cast that is not deterministic. types: the new types of the columns. using_text: the USING
-- clauses, or NULL. They may also call implicit casts, and casts to any type that they name; a built-in type has several names.
CREATE OR REPLACE FUNCTION allwrite.may_call_user_cast(types oid[], using_text text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT EXISTS (
    SELECT FROM (SELECT * FROM pg_cast WHERE oid >= 16384 AND castfunc <> 0 OFFSET 0) c JOIN pg_type t ON t.oid = c.casttarget
     WHERE NOT allwrite.is_deterministic_function(c.castfunc)
       AND (t.oid = ANY (allwrite.contained_types(types))
            OR using_text IS NOT NULL AND (c.castcontext = 'i' OR t.oid < 16384 OR t.typname = ANY (allwrite.names_in(using_text)))))
$$;
