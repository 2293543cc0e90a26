/**
 * The statements of scripts, by feature. Pure.
 *
 * @module
 */
import type { Random } from '../../core/testing/random.ts'
import { encodings } from './codec.ts'
import type { Value } from './script.ts'

export type Statement = readonly [sql: string, ...values: Value[]]

interface Context {
  readonly pick: <T>(...items: T[]) => T
  readonly session: number
  /** False if the whole script runs at READ COMMITTED. */
  readonly setsIsolation: boolean
  /** A key that the session may write. Its row may not exist. */
  readonly key: number
  /** An advisory lock that no other connection uses. */
  readonly lock: number
  /** A short text, which may have non-ASCII letters. */
  readonly text: string
  /** Returns the script's spelling of the name of a cursor or statement. */
  readonly name: (stem: string) => string
}

/** The conditions under which a procedure fails after its first commit. */
export const procedureFails = { never: '1 = 0', always: '1 = 1' }

export const selectSettings =
  "select coalesce(current_setting('app.tenant', true), ''), current_setting('timezone'), " +
  "current_setting('work_mem'), current_user"

/** Shows the state that an earlier client could have left in a backend. */
export const selectLeftovers =
  "select current_setting('app.tenant', true), to_regclass('scratch'), (select count(*) from pg_cursors), " +
  '(select count(*) from pg_prepared_statements), (select count(*) from pg_listening_channels())'

/** A sequence may have gaps, so scripts move it by multiples of this number and compare only the quotient. */
const stride = 10 ** 17

export const statements: Readonly<Record<string, (context: Context) => readonly (string | Statement)[]>> = {
  read: ({ pick, key, text }) => [
    ['select id, v, note from @.t where id = $1', key],
    'select id, v from @.t order by id',
    'select count(*), sum(v) from @.t',
    'select * from @.tv order by id',
    'select count(*) from @.log',
    pick('select n from @.summary', 'select count(*) > 0 from information_schema.sql_parts'),
    ['select g from generate_series(1, $1) g', pick(0, 2, 5)],
    [`select $1::text, length('${text}') as "${text}"`, text],
    pick('', '/* ping */', 'select 1', "select 'a; commit'", 'select $$; rollback$$ as "commit"'),
    pick('explain (costs off) select 1', "select relname from pg_class where oid = '@.t'::regclass"),
  ],
  write: ({ pick, key, session, text }) => [
    ['insert into @.t values ($1, 1) on conflict (id) do update set v = t.v + 1 returning v', key],
    ['update @.t set v = v + 1 where id = $1', key],
    ['update @.t set v = v + 1, note = $2 where id = $1 returning id, v, note', key, text],
    [`insert into @.t values ($1, 7, '${text}')`, key + pick(10, 20, 30, 40)],
    ['delete from @.t where id = $1', key],
    `with u as (update @.t set v = v + 1 where id / 100 = ${session} returning id, v) select * from u order by id`,
    `insert into @.log select ${session}, g::text from generate_series(1, 4) g returning what`,
    ['select v from @.t where id = $1 for update', key],
    ['insert into @.audited values ($1, 1) on conflict (id) do update set v = audited.v + 1', key],
    ['insert into @.child values ($1, $2) on conflict do nothing', key, session * 100 + 1],
  ],
  'deferred-trigger': ({ key }) => [['insert into @.booked values ($1)', key]],
  error: ({ key, session, text }) => [
    'select 1 / 0',
    'select 6 / (3 - g) from generate_series(1, 5) g',
    `select '${text}' from @."${text}"`,
    'selec 1',
    ['insert into @.t values ($1, -1)', key + 90],
    ['insert into @.t values ($1, 1)', session * 100 + 1],
    ['insert into @.child values ($1, 999)', key + 50],
    ['select $1::int', text],
    'set constraints all immediate',
  ],
  setting: ({ pick, text }) => [
    `set ${pick('', 'local ')}${pick("timezone = 'Europe/Paris'", "datestyle = 'German'", "work_mem = '7MB'")}`,
    `set ${pick('', 'local ')}${pick('application_name', 'app.tenant')} = '${text}'`,
    `set ${pick("intervalstyle = 'iso_8601'", "client_min_messages = 'error'", "statement_timeout = '500s'")}`,
    `set ${pick("time zone 'Asia/Tokyo'", `search_path = @, "${text}"`, "timezone = 'nowhere'")}`,
    `reset ${pick('all', 'timezone', 'app.tenant', 'application_name', 'search_path')}`,
    [`select set_config($1, $2, ${pick(true, false)})`, ...pick(['app.tenant', text], ['timezone', 'America/Lima'])],
    [`select @.tenant($1, ${pick(true, false)})`, text],
    `show ${pick('timezone', 'work_mem', 'application_name', 'search_path')}`,
    'select count(*) from tv',
    ['select $1::text::timestamptz', '2020-01-02 03:04:05+00'],
    selectSettings,
  ],
  'custom-setting': ({ pick, text }) => [
    "select current_setting('app.tenant', true)",
    pick("select current_setting('app.tenant', true)", 'show app.tenant'),
    pick(`set ${pick('', 'local ')}app.tenant = '${text}'`, 'reset app.tenant', 'reset all'),
    [`select ${pick("set_config('app.tenant', ", '@.tenant(')}$1, ${pick(true, false)})`, text],
  ],
  'set-encoding': ({ pick }) => [
    `set ${pick('client_encoding =', 'names')} '${pick('UTF8', ...encodings)}'`,
    `${pick('reset', 'show')} client_encoding`,
  ],
  role: ({ pick }) => [
    `set ${pick('', 'local ')}role ${pick('wire_other', String.raw`U&"wire_caf\00e9"`)}`,
    'reset role',
    'select current_user, session_user',
  ],
  mode: ({ pick }) => [
    `set session characteristics as transaction ${pick('read only', 'read write')}`,
    `set default_transaction_isolation = '${pick('repeatable read', 'read committed')}'`,
    `set default_transaction_read_only = ${pick('on', 'off')}`,
    'reset default_transaction_read_only',
    `set transaction ${pick('read only', 'read write', 'isolation level repeatable read')}`,
    `show ${pick('transaction_read_only', 'transaction_isolation', 'default_transaction_read_only')}`,
    "select current_setting('transaction_read_only'), current_setting('transaction_isolation')",
  ],
  'set-config-mode': ({ pick }) => [
    ['select set_config($1, $2, false)', 'default_transaction_read_only', pick('on', 'off')],
    ['select set_config($1, $2, false)', 'default_transaction_isolation', pick('repeatable read', 'read committed')],
  ],
  discard: ({ pick }) => [
    'discard all',
    `discard ${pick('all', 'plans', 'temp')}`,
    `deallocate ${pick('', 'prepare ')}all`,
    pick('close all', 'unlisten *', 'select pg_advisory_unlock_all()'),
  ],
  prepare: ({ pick, key, name, text }) => [
    `prepare ${name('q1')} (int) as select v, '${text}' from @.t where id = $1`,
    `prepare ${name('q2')} (int) as update @.t set v = v + 1 where id = $1 returning v`,
    `execute ${name('q1')} (${key})`,
    `execute ${name('q2')} (${key})`,
    `deallocate ${pick('', 'prepare ')}${name(pick('q1', 'q2'))}`,
  ],
  cursor: ({ pick, session, name }) => [
    `declare ${name('c')} ${pick('', 'scroll ')}cursor ${pick('', 'with hold ')}for select id, v from @.t order by id`,
    `declare ${name('c')} cursor with hold for select g from generate_series(1, 9) g`,
    `declare ${name('c')} cursor for select id from @.t where id = ${session * 100 + 2} for update`,
    `declare ${name('c')} cursor for select @.bump(${session * 100} + g) from generate_series(1, 3) g`,
    "select @.opened('c')",
    `fetch 1 from ${name('c')}`,
    `fetch ${pick('2', 'all')} from ${name('c')}`,
    `${pick('fetch', 'move 1 in')} ${name('c')}`,
    `close ${name('c')}`,
  ],
  temp: ({ pick, key }) => [
    `create temp table if not exists scratch (n int) ${pick('', '', 'on commit drop', 'on commit delete rows')}`,
    ['insert into scratch values ($1)', key],
    'select * from scratch order by n',
    'drop table if exists scratch',
    "insert into @.log select n, 'temp' from scratch",
  ],
  notify: ({ pick, text, setsIsolation }) => [
    'listen ch%n',
    `${pick('listen', 'unlisten')} ch%n`,
    // Unlike PostgreSQL's, the cluster's NOTIFY takes the snapshot (docs/sql-reference.md).
    setsIsolation ? `select pg_notify('ch%n', '${text}')` : `notify ch%n, '${text}'`,
    ["select pg_notify('ch%n', $1)", text],
  ],
  advisory: ({ lock }) =>
    ['advisory_lock', 'advisory_unlock', 'advisory_xact_lock', 'try_advisory_lock'].map(
      (call) => `select pg_${call}(%n, ${lock})`,
    ),
  pid: () => [
    "select 'pid:' || pg_backend_pid()",
    "insert into @.log values (0, 'pid:' || pg_backend_pid())",
    'select pg_backend_pid() > 0',
  ],
  'shared-advisory': () =>
    ['try_advisory_lock', 'try_advisory_xact_lock', 'advisory_unlock'].map((call) => `select pg_${call}(%n, 0)`),
  function: ({ key, session }) => [
    ...['bump', 'peek', 'noisy', 'careful'].map((call): Statement => [`select @.${call}($1)`, key]),
    `select @.bump(${session * 100} + g) from generate_series(1, 3) g`,
    `do $$ begin update @.t set v = v + 1 where id = ${key}; raise notice 'done'; end $$`,
    ['call @.plain($1, null)', key],
  ],
  procedure: ({ key }) => [
    [`call @.batches($1, ${procedureFails.never})`, key],
    [`call @.batches($1, ${procedureFails.always})`, key],
    `do $$ begin insert into @.log values (${key}, 'a'); commit; insert into @.log values (${key}, 'b'); ` +
      `if ${procedureFails.never} then raise 'stop'; end if; end $$`,
    `do $$ begin insert into @.log values (${key}, 'a'); set default_transaction_read_only = on; commit; ` +
      `insert into @.log select ${key}, 'b' where ${procedureFails.always}; end $$`,
  ],
  ddl: ({ pick, key, session }) => [
    'select * from @.shape order by id',
    'select * from @.shape order by id',
    ['insert into @.shape (id, a) values ($1, 5) returning *', key],
    ['select @.redefined($1)', key],
    `alter table @.shape ${pick('add if not exists b int default 3', 'drop if exists b', 'alter a type bigint')}`,
    `alter table @.shape alter a type ${pick('real', 'numeric')}`,
    // Unlike in PostgreSQL, two open transactions cannot index one table (docs/sql-reference.md).
    pick(
      'truncate @.shape',
      'lock table @.shape',
      ...(session === 1 ? ['create index if not exists ia on @.shape (a)'] : []),
    ),
    pick('create table @.made as select 1 as n', 'drop table if exists @.made'),
    'create or replace function @.redefined(k int) returns int language sql as ' +
      "$$ insert into @.log values (k, 'redefined') returning id $$",
  ],
  // Unlike PostgreSQL's, the cluster's concurrent build leaves no snapshot to the rest of its batch (docs/sql-reference.md).
  concurrently: ({ setsIsolation }) =>
    setsIsolation
      ? ['select count(*) from @.shape']
      : ['create index concurrently if not exists ib on @.shape (a)', 'drop index concurrently if exists @.missing'],
  maintenance: () => ['vacuum (truncate off) @.log', 'analyze @.log'],
  generated: ({ pick, key }) => [
    ['insert into @.numbered (k) values ($1) returning id', key],
    [`insert into @.numbered (k) values ($1) returning ${pick('token', 'id, token', 'id, clock')}`, key],
    `with n as (insert into @.numbered (k) values (${key}) returning id) select id = lastval() from n`,
    ['update @.numbered set k = k + 1 where id = $1', '%id'],
    ['select id, k from @.numbered where token = $1', '%uuid'],
    ['insert into @.log values ($1, $2)', key, pick('%id', '%uuid', '%clock')],
  ],
  sequence: ({ pick }) => [
    [`select setval('@.counter', $1::int * ${stride}) / ${stride}`, pick(1, 2, 3)],
    `select nextval('@.counter') / ${stride}${pick('', ", currval('@.counter') > 0")}`,
    `select last_value / ${stride} from @.counter`,
    pick(
      `select coalesce(pg_sequence_last_value('@.counter'), 0) / ${stride}`,
      `select coalesce(last_value, 0) / ${stride} from pg_sequences where schemaname || '.' || sequencename = '@.counter'`,
    ),
  ],
  // Like an ORM, the optimistic lock fails if it finds no row.
  xmin: ({ pick, key }) => {
    const row = `id = ${key - (key % 100) + 1}`
    const lock = `with u as (update @.t set v = v + 1 where ${row} and xmin = $1 returning v) select 1 / count(*) from u`
    return [
      `select 'xmin:' || xmin from @.t where ${row}`,
      `update @.t set v = v where ${row}${pick('', " returning 'xmin:' || xmin")}`,
      [lock, '%xmin'],
      [lock, '%xmin'],
      `with u as (update @.t set v = v where ${row} returning xmin) select u.xmin = t.xmin from u, @.t where ${row}`,
    ]
  },
  ctid: ({ pick, key }) => [
    ["select 'ctid:' || ctid from @.fixed where id = $1", key % 100],
    [`select id from @.fixed where ctid = $1${pick('', ' for key share')}`, '%ctid'],
    ['update @.t set v = v + 1 where ctid = (select ctid::text::tid from @.t where id = $1) returning id, v', key],
    pick(
      'select id from @.t a join (select ctid from @.t) b on a.ctid = b.ctid order by 1',
      'select count(distinct ctid) from @.t',
    ),
  ],
  now: () => ['select extract(epoch from now())'],
  copy: ({ key }) => [
    'copy (select id, v from @.t order by id) to stdout',
    'copy (select 6 / (3 - g) from generate_series(1, 5) g) to stdout',
    `copy (update @.t set v = v + 1 where id = ${key} returning v) to stdout`,
  ],
  large: ({ key }) => [
    "select repeat('x', 100000) from generate_series(1, 4)",
    ["update @.t set note = repeat('y', 300000) where id = $1 returning note", key],
  ],
  slow: ({ key }) => ['select pg_sleep(%t)', ['update @.t set v = v + 1 where id = $1 returning pg_sleep(%t)', key]],
}

/** Returns true if the statement's results differ between servers, so that only their text can be compared. */
export const returnsGeneratedValues = (sql: string): boolean => /numbered|now\(\)/.test(sql)

const comments = ['/* a /* nested */ commit; */', '/* select */', '-- rollback; \n', "/* ' */", '/**/', '\n\t']
const emptyStatements = ';\t;'

/** Returns the same statement between empty ones, with comments around its first word, which may be in upper case. */
export const respell = (random: Random, sql: string): string => {
  const comment = (): string => (random.chance(0.5) ? random.pick(comments) : '')
  const spell = (word: string): string => comment() + (random.chance(0.5) ? word.toUpperCase() : word) + comment()
  const empty = (): string => (random.chance(0.25) ? emptyStatements : '')
  return empty() + sql.replace(/^\w+/, spell) + empty() + comment()
}

/** Undoes `respell`. A statement that is only a comment becomes empty. */
export const plainSpelling = (sql: string): string =>
  [...comments, '/* ping */', emptyStatements]
    .reduce((text, comment) => text.replaceAll(comment, ''), sql)
    .replace(/^\w+/, (word) => word.toLowerCase())
