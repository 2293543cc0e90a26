/**
 * Lets the agent read xml values as they are stored. PostgreSQL's xml_out() drops or rewrites the XML declaration, which a cast to text
 * shows. Logical decoding and COPY print values with it, so other nodes would store a different text.
 *
 * The type therefore gets another output function. If allwrite.exact_output is on, as in the agent's sessions (value-settings.ts), it prints
 * the stored text. Otherwise it calls xml_out(). Arrays, domains and row types use the output function of their elements.
 */

-- An output function must return a C string, but a function in SQL cannot return the pseudo-type cstring. This type has the same representation.
DO $$
BEGIN
  IF to_regtype('allwrite.printed') IS NOT NULL THEN RETURN; END IF;
  CREATE TYPE allwrite.printed;
  CREATE FUNCTION allwrite.printed_in(cstring) RETURNS allwrite.printed LANGUAGE internal IMMUTABLE STRICT AS 'cstring_in';
  CREATE FUNCTION allwrite.printed_out(allwrite.printed) RETURNS cstring LANGUAGE internal IMMUTABLE STRICT AS 'cstring_out';
  CREATE TYPE allwrite.printed (INPUT = allwrite.printed_in, OUTPUT = allwrite.printed_out, LIKE = cstring);
END $$;

CREATE OR REPLACE FUNCTION allwrite.stored_xml(xml) RETURNS allwrite.printed LANGUAGE internal STABLE STRICT PARALLEL SAFE AS 'textout';
CREATE OR REPLACE FUNCTION allwrite.usual_xml(xml) RETURNS allwrite.printed LANGUAGE internal STABLE STRICT PARALLEL SAFE AS 'xml_out';

-- A WAL sender has no active snapshot. Only a VOLATILE function in SQL takes one by itself.
CREATE OR REPLACE FUNCTION allwrite.xml_out(value xml) RETURNS allwrite.printed
LANGUAGE sql VOLATILE STRICT PARALLEL SAFE COST 1
RETURN CASE WHEN current_setting('allwrite.exact_output', true) = 'on' THEN allwrite.stored_xml(value) ELSE allwrite.usual_xml(value) END;

-- Requires cluster version 4. Release 0.3.0 finds a row without a key by the text that xml_out() prints.
CREATE OR REPLACE FUNCTION allwrite.use_exact_xml() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_type SET typoutput = 'allwrite.xml_out(xml)'::regprocedure WHERE oid = 'xml'::regtype AND typoutput <> 'allwrite.xml_out(xml)'::regprocedure
$$;
REVOKE ALL ON FUNCTION allwrite.use_exact_xml() FROM PUBLIC;
