/**
 * The same ctid names different rows on different servers. A value therefore carries its server's mark while it is
 * outside the server: the output functions of tid add the mark, and the input functions remove it or reject it. All
 * expressions work on the server's own values (ADR 115).
 *
 * A server takes the database's next mark when it first prints a ctid, and again after a crash (marks.ts). Only the
 * items of a heap page, 1 to 291, get a mark. Such an input without one is valid only if no other server has a mark.
 *
 * - In text, the mark is a number of leading zeros, so every parser still reads the right numbers.
 * - The binary form has no such room. Mark m moves the item to the 300 numbers after 10272 + 300 m, so there are 180.
 *   The usual bounds of a range are outside all of these: 0, anything up to 10000, 32767 and 65535.
 *
 * capture/exact-output.sql explains the type "printed", and why an output function is a VOLATILE subquery in SQL.
 */

-- A receive function takes a pointer, but a function in SQL cannot take the pseudo-type internal. Like that one, this
-- type has no input, so that a user cannot supply a value.
DO $$
BEGIN
  IF to_regtype('allwrite.received') IS NOT NULL THEN RETURN; END IF;
  CREATE TYPE allwrite.received;
  CREATE FUNCTION allwrite.received_in(cstring) RETURNS allwrite.received LANGUAGE internal STABLE AS 'internal_in';
  CREATE FUNCTION allwrite.received_out(allwrite.received) RETURNS cstring LANGUAGE internal STABLE AS 'internal_out';
  CREATE TYPE allwrite.received (INPUT = allwrite.received_in, OUTPUT = allwrite.received_out, LIKE = internal);
END $$;

CREATE OR REPLACE FUNCTION allwrite.receive_tid(allwrite.received) RETURNS tid
LANGUAGE internal VOLATILE STRICT PARALLEL SAFE AS 'tidrecv';

-- This server's mark, if it has one. Unlogged, because a copy or a crash stores rows at other positions.
CREATE UNLOGGED TABLE IF NOT EXISTS allwrite.ctid_mark (mark integer NOT NULL);
REVOKE ALL ON allwrite.ctid_mark FROM PUBLIC;

-- publish_mark() copies the mark into this function's body, where a backend sees it regardless of its snapshot.
CREATE OR REPLACE FUNCTION allwrite.published_mark() RETURNS integer
LANGUAGE sql STABLE PARALLEL SAFE AS 'SELECT NULL::pg_catalog.int4';

CREATE OR REPLACE FUNCTION allwrite.publish_mark() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_proc SET prosrc = body
    FROM format('SELECT %L::pg_catalog.int4', (SELECT max(m.mark) FROM allwrite.ctid_mark m)) body
   WHERE oid = 'allwrite.published_mark()'::regprocedure AND prosrc <> body
$$;
REVOKE ALL ON FUNCTION allwrite.publish_mark() FROM PUBLIC;

-- Returns how many marks the database's servers have taken.
CREATE OR REPLACE FUNCTION allwrite.taken_marks() RETURNS bigint
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$ BEGIN RETURN coalesce((SELECT q.next FROM allwrite.sequence q WHERE q.name = 'allwrite.ctid_mark'), 0); END $$;

-- The setting is undefined on a server whose agent cannot take a mark, as after a downgrade.
-- postgres_fdw passes a ctid back within the transaction that has read it, and cannot keep a mark.
CREATE OR REPLACE FUNCTION allwrite.uses_marks() RETURNS boolean
LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN session_user = 'allwrite' THEN coalesce(current_setting('allwrite.exact_output', true) = 'off', false)
            ELSE NOT allwrite.wants_exact_output() AND current_setting('application_name') <> 'postgres_fdw'
              AND coalesce(current_setting('allwrite.ctid_marks', true) <> 'off', false) END;

-- Like published_mark(), but first processes the invalidations, which a backend does whenever it acquires a new lock.
CREATE OR REPLACE FUNCTION allwrite.latest_mark() RETURNS integer
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  PERFORM pg_relation_size(1::regclass, 'main');
  RETURN allwrite.published_mark();
END $$;

CREATE OR REPLACE FUNCTION allwrite.server_mark() RETURNS integer
LANGUAGE sql STABLE PARALLEL SAFE RETURN coalesce(allwrite.published_mark(), allwrite.latest_mark());

-- Makes the agent take a mark, and waits for it. The agent sends no response, so parallel workers can ask too.
CREATE OR REPLACE FUNCTION allwrite.await_mark() RETURNS integer
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp SET client_min_messages = notice AS $$
DECLARE polls_max CONSTANT integer := 3000; mark integer;
BEGIN
  FOR poll IN 0..polls_max LOOP
    mark := allwrite.latest_mark();
    IF mark IS NOT NULL THEN RETURN mark; END IF;
    IF poll % 100 = 0 THEN RAISE NOTICE USING MESSAGE = 'mark', ERRCODE = '@upcallSqlState@'; END IF;
    PERFORM pg_sleep(0.01);
  END LOOP;
  RAISE EXCEPTION 'could not identify this node in a ctid' USING ERRCODE = '58000',
    DETAIL = 'The first ctid that a node prints needs a commit, which has not finished in time.';
END $$;

CREATE OR REPLACE FUNCTION allwrite.output_mark() RETURNS integer
LANGUAGE sql STABLE PARALLEL SAFE RETURN coalesce(allwrite.published_mark(), allwrite.await_mark());

CREATE OR REPLACE FUNCTION allwrite.plain_ctid(place tid) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN textin(tidout(place));

CREATE OR REPLACE FUNCTION allwrite.item_of(place tid) RETURNS integer
LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN rtrim(split_part(textin(tidout(place)), ',', 2), ')')::integer;

CREATE OR REPLACE FUNCTION allwrite.shifted(place tid, shift integer) RETURNS tid
LANGUAGE sql STABLE PARALLEL SAFE
RETURN tidin(textout(concat(split_part(textin(tidout(place)), ',', 1), ',', allwrite.item_of(place) + shift, ')')));

CREATE OR REPLACE FUNCTION allwrite.gets_mark(place tid) RETURNS boolean
LANGUAGE sql STABLE PARALLEL SAFE RETURN allwrite.uses_marks() AND allwrite.item_of(place) BETWEEN 1 AND 291;

CREATE OR REPLACE FUNCTION allwrite.marked_text(place tid, mark integer) RETURNS text
LANGUAGE sql STABLE PARALLEL SAFE
RETURN '(' || repeat('0', mark / 15)
  || replace(substr(allwrite.plain_ctid(place), 2), ',', ',' || repeat('0', 1 + mark % 15));

CREATE OR REPLACE FUNCTION allwrite.reject_ctid(place tid) RETURNS tid
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RAISE EXCEPTION 'ctid "%" was read on another node', textin(tidout(place))
    USING ERRCODE = 'object_not_in_prerequisite_state',
          DETAIL = 'Each node stores its rows at its own positions.',
          HINT = 'Read the row again on this connection, or identify it by its primary key.';
END $$;

-- Returns a ctid that has no mark, unless another server may have printed it. As a client of postgres_fdw, this server
-- also reads the ctids of foreign rows, which the context reveals.
CREATE OR REPLACE FUNCTION allwrite.check_unmarked(place tid) RETURNS tid
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE taken bigint := allwrite.taken_marks(); context text;
BEGIN
  IF taken = 0 OR taken = 1 AND allwrite.server_mark() = 0 THEN RETURN place; END IF;
  GET DIAGNOSTICS context = PG_CONTEXT;
  IF context ~ '(?n)^(column .* of foreign table|whole-row reference to foreign table) "' THEN RETURN place; END IF;
  RAISE EXCEPTION 'ctid "%" may have been read on another node', textin(tidout(place))
    USING ERRCODE = 'object_not_in_prerequisite_state',
          DETAIL = 'It lacks the leading zeros that identify its node, and several nodes have returned ctids.',
          HINT = 'Pass a ctid back exactly as it was returned. '
            'To accept the risk of finding another row, set allwrite.ctid_marks to off.';
END $$;

CREATE OR REPLACE FUNCTION allwrite.server_run() RETURNS text
LANGUAGE sql STABLE PARALLEL SAFE RETURN extract(epoch FROM pg_postmaster_start_time())::text;

-- The bounds of a block range have no mark. Instead, a session remembers the server of its first range (ranges.ts).
CREATE OR REPLACE FUNCTION allwrite.note_ctid_range() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT set_config('allwrite.ctid_server', allwrite.server_run(), false)
   WHERE coalesce(current_setting('allwrite.ctid_server', true), '') = ''
$$;

CREATE OR REPLACE FUNCTION allwrite.check_bound(place tid) RETURNS tid
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF coalesce(current_setting('allwrite.ctid_server', true), '') IN ('', allwrite.server_run()) THEN
    RETURN place;
  END IF;
  RAISE EXCEPTION 'cannot continue to use ctid ranges on another node'
    USING ERRCODE = 'object_not_in_prerequisite_state',
          DETAIL = 'This session has moved since its first range, and each node stores its rows at its own positions.',
          HINT = 'Reconnect or run RESET allwrite.ctid_server, and start again from the first block.';
END $$;

CREATE OR REPLACE FUNCTION allwrite.unmarked(place tid) RETURNS tid
LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN NOT allwrite.uses_marks() THEN place
            WHEN allwrite.item_of(place) BETWEEN 1 AND 291 THEN allwrite.check_unmarked(place)
            WHEN allwrite.item_of(place) >= 10272 + 300 * 180
              OR (allwrite.item_of(place) - 10272) % 300 NOT BETWEEN 1 AND 291 THEN allwrite.check_bound(place)
            WHEN (allwrite.item_of(place) - 10272) / 300 = allwrite.server_mark()
            THEN allwrite.shifted(place, -10272 - 300 * allwrite.server_mark())
            ELSE allwrite.reject_ctid(place) END;

CREATE OR REPLACE FUNCTION allwrite.item_shift(mark integer) RETURNS integer
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF mark < 180 THEN RETURN 10272 + 300 * mark; END IF;
  RAISE EXCEPTION 'cannot send a ctid in binary format' USING ERRCODE = '0A000',
    DETAIL = 'The format can identify only the first 180 servers that have returned ctids of this database.',
    HINT = 'Select ctid::text. To accept the risk of finding another row, set allwrite.ctid_marks to off.';
END $$;

-- A driver that has received the binary form may send it back as text.
CREATE OR REPLACE FUNCTION allwrite.unmarked_text(source text, place tid) RETURNS tid
LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN strpos(source, ',0') = 0 OR NOT allwrite.gets_mark(place) THEN allwrite.unmarked(place)
            WHEN strpos(source, allwrite.marked_text(place, allwrite.server_mark())) > 0 THEN place
            ELSE allwrite.reject_ctid(place) END;

-- These two remove the marks from the other operand of a comparison with ctid::text (statement.ts).
CREATE OR REPLACE FUNCTION allwrite.plain_ctid(source text) RETURNS text
LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN source ~ '^\(0*\d{1,9},0*[1-9]\d{0,2}\)$'
            THEN allwrite.plain_ctid(allwrite.unmarked_text(source, tidin(textout(source)))) ELSE source END;

CREATE OR REPLACE FUNCTION allwrite.plain_ctids(sources text[]) RETURNS text[]
LANGUAGE sql STABLE STRICT PARALLEL SAFE RETURN ARRAY(SELECT allwrite.plain_ctid(s) FROM unnest(sources) s);

-- PL/pgSQL keeps the executor state of an expression between calls, which makes it several times faster than SQL here.
CREATE OR REPLACE FUNCTION allwrite.print_marked(place tid) RETURNS allwrite.printed
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE AS $$
BEGIN
  RETURN allwrite.print(CASE WHEN allwrite.gets_mark(place) THEN allwrite.marked_text(place, allwrite.output_mark())
    ELSE allwrite.plain_ctid(place) END);
END $$;

CREATE OR REPLACE FUNCTION allwrite.tid_out(place tid) RETURNS allwrite.printed
LANGUAGE sql VOLATILE STRICT PARALLEL SAFE COST 1 RETURN (SELECT allwrite.print_marked(place));

CREATE OR REPLACE FUNCTION allwrite.tid_send(place tid) RETURNS bytea
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE COST 1 AS $$
BEGIN
  RETURN pg_catalog.tidsend(CASE WHEN allwrite.gets_mark(place)
    THEN allwrite.shifted(place, allwrite.item_shift(allwrite.output_mark())) ELSE place END);
END $$;

-- PostgreSQL passes three arguments to every input and receive function.
CREATE OR REPLACE FUNCTION allwrite.tid_in(value allwrite.printed, oid, integer) RETURNS tid
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE COST 1 AS $$
BEGIN
  RETURN allwrite.unmarked_text(pg_catalog.textin(allwrite.printed_out(value)),
    pg_catalog.tidin(allwrite.printed_out(value)));
END $$;

CREATE OR REPLACE FUNCTION allwrite.tid_recv(value allwrite.received, oid, integer) RETURNS tid
LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE COST 1 AS $$
DECLARE place pg_catalog.tid := allwrite.receive_tid(value);
BEGIN
  RETURN allwrite.unmarked(place);
END $$;

-- Switches the type to these functions.
CREATE OR REPLACE FUNCTION allwrite.use_ctid_marks() RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_type SET typinput = 'allwrite.tid_in'::regproc, typoutput = 'allwrite.tid_out'::regproc,
         typreceive = 'allwrite.tid_recv'::regproc, typsend = 'allwrite.tid_send'::regproc
   WHERE oid = 'tid'::regtype AND typinput <> 'allwrite.tid_in'::regproc;
  SELECT allwrite.publish_mark()
$$;
REVOKE ALL ON FUNCTION allwrite.use_ctid_marks() FROM PUBLIC;
