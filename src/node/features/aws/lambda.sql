/** Implements the extension aws_lambda, and stores the events that have not been delivered yet (events.ts). */

-- A replicated table, so an event is committed or rolled back with its transaction, and survives the loss of its node.
CREATE TABLE IF NOT EXISTS allwrite.lambda_event (
  -- The idempotency key.
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  function_name text NOT NULL,
  region text,
  qualifier text,
  payload text NOT NULL,
  -- The node that delivers the event.
  node integer NOT NULL,
  created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  due_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  -- If an attempt fails after this time, the event is held.
  hold_at timestamptz NOT NULL DEFAULT clock_timestamp() + interval '24 hours',
  held boolean NOT NULL DEFAULT false,
  attempts integer NOT NULL DEFAULT 0,
  last_error text,
  -- A node that is waiting for slow deliveries increments this in its oldest event, to show that it is alive.
  heartbeats integer NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS lambda_event_due ON allwrite.lambda_event (node, due_at, id) WHERE NOT held;

CREATE OR REPLACE VIEW allwrite.lambda_events AS
SELECT e.id, e.function_name, e.payload::json AS payload, e.created_at, 'n' || e.node AS node, e.held, e.attempts,
       CASE WHEN NOT e.held THEN e.due_at END AS next_attempt_at, e.last_error
  FROM allwrite.lambda_event e;
REVOKE ALL ON allwrite.lambda_event, allwrite.lambda_events FROM PUBLIC;

-- Makes all held and failed events due now. Returns their number.
CREATE OR REPLACE FUNCTION allwrite.retry_lambda_events() RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  WITH retried AS (
    UPDATE allwrite.lambda_event SET held = false, attempts = 0, due_at = DEFAULT, hold_at = DEFAULT WHERE held OR attempts > 0 RETURNING 1)
  SELECT count(*) FROM retried
$$;
REVOKE ALL ON FUNCTION allwrite.retry_lambda_events() FROM PUBLIC;

-- Deletes all held events, and returns their number. A client cannot write to the tables of this schema directly.
CREATE OR REPLACE FUNCTION allwrite.discard_held_lambda_events() RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  WITH discarded AS (DELETE FROM allwrite.lambda_event WHERE held RETURNING 1) SELECT count(*) FROM discarded
$$;
REVOKE ALL ON FUNCTION allwrite.discard_held_lambda_events() FROM PUBLIC;

CREATE OR REPLACE FUNCTION allwrite.aws_invoke(function_name text, region text, payload text, invocation_type text, log_type text, context text, qualifier text,
                                               OUT status integer, OUT response text, OUT version text, OUT log text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  data bytea := convert_to(coalesce(payload, '{}'), 'UTF8');
  bytes_max integer := CASE invocation_type WHEN 'Event' THEN @eventBytesMax@ ELSE @payloadBytesMax@ END;
  request jsonb := jsonb_build_object('name', function_name, 'region', region, 'qualifier', qualifier);
  result jsonb;
BEGIN
  IF coalesce(invocation_type, 'RequestResponse') NOT IN ('RequestResponse', 'Event', 'DryRun') THEN
    RAISE EXCEPTION 'invalid invocation type "%"', invocation_type USING ERRCODE = '22023', HINT = 'Available values: RequestResponse, Event, DryRun.';
  END IF;
  IF log_type NOT IN ('None', 'Tail') THEN
    RAISE EXCEPTION 'invalid log type "%"', log_type USING ERRCODE = '22023', HINT = 'Available values: None, Tail.';
  END IF;
  IF length(data) > bytes_max THEN
    RAISE EXCEPTION 'the payload is too large' USING ERRCODE = '54000', DETAIL = format('It has %s bytes, and the limit is %s.', length(data), bytes_max);
  END IF;
  IF invocation_type = 'Event' THEN
    result := allwrite.aws_request('event_check', request || jsonb_build_object('isObject', coalesce(payload, '{}') IS JSON OBJECT, 'bytes', length(data)));
    INSERT INTO allwrite.lambda_event (function_name, region, qualifier, payload, node)
    VALUES (function_name, region, qualifier, coalesce(payload, '{}'), (result ->> 'node')::integer);
    status := 202;
    RETURN;
  END IF;
  result := allwrite.aws_request('invoke', request || jsonb_build_object(
    'type', coalesce(invocation_type, 'RequestResponse'), 'logType', coalesce(log_type, 'None'), 'context', context,
    'connectTimeout', current_setting('aws_lambda.connect_timeout_ms', true), 'requestTimeout', current_setting('aws_lambda.request_timeout_ms', true)), data);
  status := result ->> 'status';
  response := result ->> 'payload';
  version := result ->> 'version';
  log := result ->> 'log';
END $$;
REVOKE ALL ON FUNCTION allwrite.aws_invoke(text, text, text, text, text, text, text) FROM PUBLIC;
