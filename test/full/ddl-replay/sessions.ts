/**
 * The session states under which the DDL generator runs its commands, and the objects that they need.
 *
 * @module
 */
import type { Random } from '#core/testing/random.ts'
import { unusualSettings } from '#testing/session-settings.ts'

/** Run once, by a superuser. Functions that claim to be IMMUTABLE do so falsely, as many in real schemas do. */
export const setUp: readonly string[] = [
  `CREATE ROLE team`,
  `CREATE ROLE "Ann ""A""" IN ROLE team`,
  `CREATE ROLE ben IN ROLE team`,
  `CREATE ROLE reader`,
  `GRANT CREATE ON DATABASE postgres TO team`,
  `CREATE SCHEMA lib`,
  `CREATE SCHEMA ben AUTHORIZATION ben`,
  `CREATE SCHEMA "Odd schema"`,
  `GRANT ALL ON SCHEMA public, lib, ben, "Odd schema" TO team`,
  `CREATE TABLE lib.calls (n int)`,
  `GRANT ALL ON lib.calls TO PUBLIC`,
  `CREATE FUNCTION lib.by_setting(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN n + current_setting('app.' || 'shift')::int; END $$`,
  `CREATE FUNCTION lib.by_temp_table(n int) RETURNS int LANGUAGE plpgsql STABLE AS $$ BEGIN RETURN n + (SELECT max(k) FROM scratch); END $$`,
  // A partition key may not depend on session_user, but it may call a function in C.
  `CREATE FUNCTION lib.login() RETURNS name LANGUAGE internal STABLE AS 'session_user'`,
  `CREATE FUNCTION lib.by_user(n int) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT n + length(lib.login()) + 0 / (lib.login() <> 'allwrite')::int $$`,
  `CREATE FUNCTION lib.writing(n int) RETURNS int LANGUAGE sql AS $$ INSERT INTO lib.calls VALUES (n) RETURNING n $$`,
  `CREATE FUNCTION lib.inlined() RETURNS int LANGUAGE sql AS 'SELECT 7'`,
  `SET check_function_bodies = off`,
  `CREATE FUNCTION lib.by_temp_sql(n int) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT n + max(k) FROM scratch $$`,
  `CREATE FUNCTION lib.touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END'`,
  `CREATE FUNCTION lib.listen() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'`,
]

const identities: readonly (readonly string[])[] = [
  [],
  [],
  ['SET ROLE team'],
  ['SET SESSION AUTHORIZATION ben'],
  ['SET SESSION AUTHORIZATION ben', 'SET ROLE team'],
  ['SET SESSION AUTHORIZATION "Ann ""A"""'],
]

const settings: Readonly<Record<string, readonly string[]>> = {
  search_path: ['"$user", public', 'lib, public', '"Odd schema", lib', 'public, pg_temp, lib'],
  ...unusualSettings,
}

/** Statements that bring a new session into a random state. Every state has the temporary objects and the setting that `setUp` relies on. */
export const sessionState = (random: Random): readonly string[] => [
  ...random.pick(identities),
  ...Object.entries(settings)
    .filter(() => random.chance(0.35))
    .map(([name, values]) => `SET ${name} = ${random.pick(values)}`),
  `SET app.shift = ${1 + random.int(9)}`,
  `CREATE TEMP TABLE scratch AS SELECT ${1 + random.int(9)} AS k`,
  `CREATE FUNCTION pg_temp.shift(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n + ${random.int(9)}'`,
  `CREATE DOMAIN pg_temp.positive AS int CHECK (VALUE > 0)`,
]

/** An integer expression over `of`. Most depend on the session, and many fail in any other. */
export const expression = (random: Random, of: string): string =>
  random.pick([
    `${of} * 2`,
    `lib.by_setting(${of})`,
    `lib.by_temp_table(${of})`,
    `lib.by_temp_sql(${of})`,
    `lib.by_user(${of})`,
    `lib.by_user(1) + ${of}`,
    `lib.writing(${of})`,
    `lib.inlined() + ${of}`,
    `pg_temp.shift(${of})`,
    `(${of})::positive::int`,
    `${of} + length(session_user) / (session_user <> 'allwrite')::int`,
    `${of} + length(current_user)`,
    `${of} + current_setting('app.' || 'shift')::int`,
    `${of} + pg_backend_pid() % 1000`,
    `${of} + (random() * 100)::int`,
    `${of} + extract(microseconds FROM now())::int % 1000`,
    `${of} + extract(hour FROM timestamptz '2020-03-04 05:06 IST')::int`,
    `${of} + length(date '2020-03-04' || '/' || 0.123456789012345::float8)`,
  ])

export const role = (random: Random): string =>
  random.pick(['SESSION_USER', 'session_user', 'CURRENT_USER', 'CURRENT_ROLE', 'team'])
