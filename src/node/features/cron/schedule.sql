/**
 * Parses pg_cron's schedules, and computes the time of the next run. This is SQL and not a library of the agent,
 * because cron.schedule() must validate a schedule in its backend, and cron.timezone names a time zone of the server.
 */

-- Returns the values of one field, or NULL if it is invalid. The first of `names` stands for `low`.
CREATE OR REPLACE FUNCTION allwrite.cron_field(field text, low integer, high integer, names text[] DEFAULT '{}')
RETURNS integer[] LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE item text; parts text[]; bounds integer[]; result integer[] := '{}';
BEGIN
  FOREACH item IN ARRAY string_to_array(field, ',') LOOP
    parts := regexp_match(regexp_replace(item, '^\*(?=/|$)', low || '-' || high),
                          '^(\w+)(?:-(\w+)(?:/([0-9]{1,9}))?)?$');
    bounds := ARRAY(
      SELECT CASE WHEN word ~ '^[0-9]{1,9}$' THEN word::integer ELSE array_position(names, word) - 1 + low END
        FROM unnest(ARRAY[parts[1], coalesce(parts[2], parts[1])]) word);
    IF (low <= ALL (bounds) AND high >= ALL (bounds)) IS NOT TRUE OR parts[3]::integer = 0 THEN RETURN NULL; END IF;
    result := result || ARRAY(SELECT generate_series(bounds[1], bounds[2], coalesce(parts[3]::integer, 1)));
  END LOOP;
  RETURN result;
END $$;

-- Returns either `seconds` or the other columns, and no row if the schedule is invalid. Day 0 is the last of the month.
-- As in pg_cron, words after the fifth are ignored.
CREATE OR REPLACE FUNCTION allwrite.cron_parse(schedule text) RETURNS TABLE (
  seconds integer, minutes integer[], hours integer[], days integer[], months integer[], weekdays integer[],
  needs_both_days boolean, is_fixed_time boolean)
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE words text[] := regexp_split_to_array(btrim(lower(schedule COLLATE "C"), E' \t\r\n'), '\s+');
BEGIN
  IF cardinality(words) <= 2 AND array_to_string(words, ' ') ~ '^0*[1-5]?[0-9] ?seconds?$' THEN
    seconds := substring(words[1] FROM '^[0-9]+');
    IF seconds > 0 THEN RETURN NEXT; END IF;
    RETURN;
  END IF;
  words := coalesce(string_to_array(CASE
    WHEN words[1] IN ('@yearly', '@annually') THEN '0 0 1 1 *' WHEN words[1] = '@monthly' THEN '0 0 1 * *'
    WHEN words[1] = '@weekly' THEN '0 0 * * 0' WHEN words[1] IN ('@daily', '@midnight') THEN '0 0 * * *'
    WHEN words[1] = '@hourly' THEN '0 * * * *' END, ' '), words);
  minutes := allwrite.cron_field(words[1], 0, 59);
  hours := allwrite.cron_field(words[2], 0, 23);
  days := CASE words[3] WHEN '$' THEN '{0}' ELSE allwrite.cron_field(words[3], 1, 31) END;
  months := allwrite.cron_field(words[4], 1, 12, '{jan, feb, mar, apr, may, jun, jul, aug, sep, oct, nov, dec}');
  weekdays := array_replace(allwrite.cron_field(words[5], 0, 7, '{sun, mon, tue, wed, thu, fri, sat}'), 7, 0);
  -- If both day fields are restricted, either of them suffices (crontab(5)).
  needs_both_days := words[3] ^@ '*' OR words[5] ^@ '*';
  is_fixed_time := NOT (words[1] ^@ '*' OR words[2] ^@ '*');
  IF num_nulls(minutes, hours, days, months, weekdays) = 0 THEN RETURN NEXT; END IF;
END $$;

-- Returns the first time after `after` that matches the schedule, or NULL if there is none. If the clocks change, a job
-- with a fixed time still runs once on that day. Any other job follows the clock.
CREATE OR REPLACE FUNCTION allwrite.cron_next(schedule text, after timestamptz, zone text) RETURNS timestamptz
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
DECLARE s record; today date; is_day boolean; is_weekday boolean; result timestamptz;
BEGIN
  SELECT * INTO s FROM allwrite.cron_parse(schedule);
  IF NOT FOUND OR s.seconds IS NOT NULL THEN RETURN after + make_interval(secs => s.seconds); END IF;
  -- AT TIME ZONE would take CET for an abbreviation, which has no daylight saving time.
  PERFORM set_config('TimeZone', zone, true);
  -- February 29 falls on every day of the week within 40 years.
  FOR ahead IN 0..40 * 366 LOOP
    today := after::date + ahead;
    CONTINUE WHEN extract(month FROM today) <> ALL (s.months);
    is_day := extract(day FROM today) = ANY (s.days) OR 0 = ANY (s.days) AND extract(day FROM today + 1) = 1;
    is_weekday := extract(dow FROM today) = ANY (s.weekdays);
    CONTINUE WHEN NOT CASE WHEN s.needs_both_days THEN is_day AND is_weekday ELSE is_day OR is_weekday END;
    IF s.is_fixed_time THEN
      SELECT min(t) INTO result FROM (
        SELECT (today + make_time(h, m, 0))::timestamptz AS t FROM unnest(s.hours) h, unnest(s.minutes) m) times
       WHERE t > after;
    ELSE
      -- If midnight is ambiguous, it is converted to the later time. The series therefore starts earlier.
      SELECT t INTO result FROM (
        SELECT generate_series(greatest(today::timestamptz - interval '2 hours', date_trunc('minute', after)),
                               (today + 1)::timestamptz, '1 minute') AS t) times
       WHERE t > after AND t::date = today
         AND extract(hour FROM t) = ANY (s.hours) AND extract(minute FROM t) = ANY (s.minutes) LIMIT 1;
    END IF;
    EXIT WHEN result IS NOT NULL;
  END LOOP;
  RETURN result;
END $$;
