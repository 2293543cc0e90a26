/** However opaque code changes a pooled session, its client keeps the change and no other client gets it (G29). */
import assert from 'node:assert/strict'
import { copyFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { after, before, test } from 'node:test'
import { Client, type Connection } from 'pg'
import { from as copyFrom } from 'pg-copy-streams'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { fieldsOf } from '#testing/errors.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'

const skip = needsCluster

let cluster: Cluster
let admin: Client
/** A proxy with a single connection, so a second client is served only if the first one is not pinned. */
let narrow: ProxyProcess

const threads = 2

const narrowProxy = (...settings: string[]): Promise<ProxyProcess> =>
  startProxy(
    cluster,
    'cluster',
    ['nodeConnectionsMax=1', 'MaxIdleConnectionsPercent=100', 'ConnectionBorrowTimeout=10', ...settings].flatMap(
      (setting) => ['--pool', setting],
    ),
  )

before(async () => {
  if (skip !== false) return
  // With fewer idle connections than by default, clients always share them.
  cluster = await startCluster({
    nodes: 1,
    args: ['--threads', String(threads), '--pool', 'MaxIdleConnectionsPercent=40'],
  })
  admin = await cluster.connect(1)
  await admin.query(`CREATE ROLE app LOGIN PASSWORD 'app'; CREATE ROLE other; GRANT other TO app;
    GRANT ALL ON SCHEMA public TO app; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app;
    CREATE FUNCTION login(t text) RETURNS text LANGUAGE sql STABLE RETURN set_config('app.tenant', t, false);
    CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END'`)
  narrow = await narrowProxy()
})
after(async () => {
  await admin?.end()
  await narrow?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

async function connect(base: string) {
  const url = new URL(base)
  url.username = url.password = 'app'
  const client = new Client({ connectionString: url.href })
  client.on('error', () => undefined)
  await client.connect()
  const value = async (text: string, values: unknown[] = []): Promise<unknown> =>
    (await client.query<unknown[]>({ text, values, rowMode: 'array' })).rows[0]?.[0]
  /** Sends extended-protocol messages and a Sync, and ignores their results. */
  const send = (messages: (connection: Connection) => void): Promise<unknown> =>
    new Promise((resolve, reject) => {
      const ignore = (): void => undefined
      void client.query({
        submit(connection) {
          messages(connection)
          connection.sync()
        },
        handleRowDescription: ignore,
        handleDataRow: ignore,
        handleCommandComplete: ignore,
        handleReadyForQuery: resolve,
        handleError: reject,
      })
    })
  return { client, value, send, [Symbol.asyncDispose]: () => client.end() }
}

const setting = (name: string): string => `SELECT coalesce(current_setting('${name}', true), '')`
const tenant = setting('app.tenant')

test('clients with many application names share connections, and each keeps its own name', { skip }, async () => {
  const clients = []
  for (let i = 0; i < 12 * threads; i++) clients.push(await connect(`${cluster.url}?application_name=job${i}`))
  const backends = new Set<unknown>()
  for (const reset of ['SELECT', 'RESET ALL', 'DISCARD ALL', 'SET ROLE other'])
    for (const [i, { value }] of clients.entries()) {
      await value(reset)
      assert.equal(await value('SHOW application_name'), `job${i}`, reset)
      backends.add(await value('SELECT allwrite.raw_pg_backend_pid()'))
    }
  assert.equal(backends.size, 5 * threads)
  await using unnamed = await connect(cluster.url)
  assert.equal(await unnamed.value('SHOW application_name'), '')
  await Promise.all(clients.map(({ client }) => client.end()))
})

/** How to set `app.tenant` to `a`: the schema, and the client's statement. */
const ways: Readonly<Record<string, readonly [schema: string, statement: string]>> = {
  'a DO block': ['', 'DO $$ BEGIN SET app.tenant = a; END $$'],
  'a function with a standard body': ['', "SELECT login('a')"],
  'dynamic SQL': ['', "SELECT run('set app.tenant = a')"],
  'a procedure that commits and then fails': [
    "CREATE PROCEDURE fails() LANGUAGE plpgsql AS $$ BEGIN PERFORM login('a'); COMMIT; RAISE 'expected'; END $$",
    'CALL fails()',
  ],
  'a deferred trigger': [
    `CREATE TABLE fired (id int); CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM login('a'); RETURN NULL; END $$;
     CREATE CONSTRAINT TRIGGER fire AFTER INSERT ON fired INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fire()`,
    'INSERT INTO fired VALUES (1)',
  ],
  'a default that calls set_config()': [
    "CREATE TABLE defaulted (t text DEFAULT set_config('app.tenant', 'a', false))",
    'INSERT INTO defaulted DEFAULT VALUES',
  ],
  'the default of a domain': [
    "CREATE DOMAIN logs_in AS text DEFAULT login('a'); CREATE DOMAIN derived AS logs_in; CREATE TABLE typed (t derived)",
    'INSERT INTO typed DEFAULT VALUES',
  ],
  'a policy': [
    `CREATE TABLE guarded AS SELECT 'a' AS t; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
     CREATE POLICY p ON guarded USING (t = login('a'))`,
    'SELECT * FROM guarded',
  ],
  'a view': ["CREATE VIEW viewed AS SELECT login('a')", 'SELECT * FROM viewed'],
  'an expression in DDL': [
    "CREATE TABLE altered AS SELECT 'a' AS t; ALTER TABLE altered OWNER TO app",
    'ALTER TABLE altered ADD CHECK (login(t) = t)',
  ],
  // While it exists no query is provably read-only, so the pool's own queries run in a transaction of the agent's.
  'an operator': ['CREATE OPERATOR ### (RIGHTARG = text, FUNCTION = login)', "SELECT ### 'a'::text"],
}

for (const [way, [schema, statement]] of Object.entries(ways)) {
  test(`a custom setting made by ${way} follows its client, which is not pinned`, { skip }, async (context) => {
    context.after(() => admin.query('DROP OPERATOR IF EXISTS ### (NONE, text)'))
    await admin.query(schema)
    await using one = await connect(narrow.url)
    await using two = await connect(narrow.url)
    await one.client.query(statement).catch((thrown: unknown) => assert.equal(fieldsOf(thrown).message, 'expected'))
    assert.equal(await two.value(tenant), '')
    await two.value("SELECT login('b')")
    assert.equal(await one.value(tenant), 'a')
    assert.equal(await two.value(tenant), 'b')
  })
}

test('a custom setting whose name is a parameter follows its client', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  await one.value('SELECT set_config($1, $2, false)', ['by.parameter', 'a'])
  assert.equal(await two.value(setting('by.parameter')), '')
  assert.equal(await one.value(setting('by.parameter')), 'a')
})

test('a setting made while a statement is only planned is not left to the next client', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  // The planner evaluates the stable function to estimate the row count.
  await one.send((connection) => {
    connection.parse({ name: '', text: "SELECT FROM pg_class WHERE relname = login('a')::name", types: [] }, true)
    connection.bind({}, true)
  })
  assert.equal(await two.value(tenant), '')
  assert.equal(await one.value(tenant), 'a')
})

type Pooled = Awaited<ReturnType<typeof connect>>

const comparesArray = 'SELECT FROM input.share WHERE list = $1'
const comparesLiteral = "SELECT FROM input.share WHERE list = '{a}'"

/** Declares the only parameter as the domain, and binds it. */
const bindDeclared = async (client: Pooled, text: string, executes: boolean): Promise<unknown> => {
  const { rows } = await admin.query<{ oid: string }>("SELECT 'input.tenant'::regtype::oid::text AS oid")
  return client.send((connection) => {
    connection.parse({ name: '', text, types: [rows[0]!.oid] }, true)
    connection.bind({ values: ['a'] }, true)
    if (executes) connection.execute({}, true)
  })
}

/** How a client reaches the CHECK of the domain `input.tenant` with the value `a`, without naming the domain in SQL. */
const inputs: Readonly<Record<string, (client: Pooled) => Promise<unknown>>> = {
  'a parameter of an array type': (client) => client.value(comparesArray, ['{a}']),
  'a literal of a composite type': (client) => client.value("SELECT coalesce(pair, '(a)') FROM input.share"),
  'a parameter of a range type': (client) => client.value('SELECT FROM input.share WHERE span = $1', ['[a,a]']),
  'a literal that is only parsed': (client) =>
    client.send((connection) => connection.parse({ name: '', text: comparesLiteral, types: [] }, true)),
  'a literal in PREPARE': (client) => client.client.query(`PREPARE p AS ${comparesLiteral}; DEALLOCATE p`),
  'a declared parameter': (client) => bindDeclared(client, 'SELECT $1', true),
  'a declared parameter that is only bound': (client) => bindDeclared(client, 'SELECT $1', false),
  'a declared parameter of SHOW': (client) => bindDeclared(client, 'SHOW work_mem', true),
  'a declared parameter of a locking read': (client) => bindDeclared(client, 'SELECT $1 FOR UPDATE', true),
  'pg_input_is_valid()': (client) => client.value("SELECT pg_input_is_valid('a', 'input.tenant')"),
  'a statement that was prepared before the CHECK existed': async ({ client }) => {
    await admin.query('ALTER DOMAIN input.tenant DROP CONSTRAINT logs_in')
    await client.query({ name: 'early', text: comparesArray, values: ['{b}'] })
    await admin.query('ALTER DOMAIN input.tenant ADD CONSTRAINT logs_in CHECK (login(VALUE) = VALUE) NOT VALID')
    await client.query({ name: 'early', text: comparesArray, values: ['{a}'] })
  },
}

test('a setting that the CHECK of a domain makes during input follows its client', { skip }, async (context) => {
  context.after(() => admin.query('DROP SCHEMA input CASCADE'))
  await admin.query(`CREATE SCHEMA input; GRANT USAGE ON SCHEMA input TO app;
    CREATE DOMAIN input.tenant AS text CONSTRAINT logs_in CHECK (login(VALUE) = VALUE);
    CREATE TYPE input.pair AS (t input.tenant); CREATE TYPE input.span AS RANGE (subtype = input.tenant);
    CREATE TABLE input.share (list input.tenant[], pair input.pair, span input.span)`)
  for (const [way, input] of Object.entries(inputs)) {
    await context.test(way, async () => {
      await using one = await connect(narrow.url)
      await using two = await connect(narrow.url)
      await input(one)
      assert.equal(await two.value(tenant), '')
      assert.equal(await one.value(tenant), 'a')
    })
  }
})

/** Where a backend keeps the result of `tenant()`. */
const constantCalls = {
  'an index': 'CREATE TABLE item (v text); CREATE INDEX ON item ((v || tenant()))',
  'a function of an index': `CREATE FUNCTION tagged(v text) RETURNS text IMMUTABLE RETURN v || tenant();
    CREATE TABLE item (v text); CREATE INDEX ON item (tagged(v))`,
  'a partition key': `CREATE TABLE item (v text) PARTITION BY LIST ((v || tenant()));
    CREATE TABLE own PARTITION OF item FOR VALUES IN ('aa', 'bb')`,
  'a domain': 'CREATE DOMAIN own AS text CHECK (VALUE = tenant()); CREATE TABLE item (v own)',
}

/** Requests that make a backend evaluate the call. */
const firstUses: Readonly<Record<string, (session: Awaited<ReturnType<typeof connect>>) => Promise<unknown>>> = {
  INSERT: ({ value }) => value("INSERT INTO item VALUES ('a')"),
  COPY: ({ client }) => pipeline(['a\n'], client.query(copyFrom('COPY item FROM STDIN'))),
  'Bind without Execute': ({ send }) =>
    send((connection) => {
      connection.parse({ name: '', text: "UPDATE item SET v = 'a' WHERE v > ''", types: [] }, true)
      connection.bind({}, true)
    }),
}

async function connectAs(url: string, name: string) {
  const session = await connect(url)
  await session.client.query(`SET search_path = calls; SET enable_seqscan = off; SET app.tenant = '${name}'`)
  return session
}

/** Checks that a second client's row gets the value 'b', after the first has had 'a'. @param input the body of `tenant()` */
async function checkConstantCall(input: string, schema: string, use: (typeof firstUses)[string]): Promise<void> {
  await admin.query('DROP SCHEMA IF EXISTS calls CASCADE; CREATE SCHEMA calls AUTHORIZATION app')
  await using owner = await connectAs(cluster.urlOf(1), '')
  await owner.client.query(`CREATE TABLE lookup AS SELECT 'a' AS name;
    CREATE FUNCTION tenant() RETURNS text IMMUTABLE RETURN ${input}; ${schema}`)
  await using one = await connectAs(narrow.url, 'a')
  await use(one)
  await owner.value("UPDATE lookup SET name = 'b'")
  await using two = await connectAs(narrow.url, 'b')
  await two.value("INSERT INTO item VALUES ('b')")
  await using reader = await connectAs(cluster.urlOf(1), 'b')
  assert.equal(await reader.value("SELECT v FROM item WHERE v || tenant() = 'bb'"), 'b')
}

test('a client does not get the result of another client’s constant call', { skip }, async (context) => {
  context.after(() => admin.query('DROP SCHEMA calls CASCADE'))
  for (const [place, schema] of Object.entries(constantCalls)) {
    for (const [request, use] of Object.entries(firstUses))
      await context.test(`${place}, ${request}`, () => checkConstantCall("current_setting('app.tenant')", schema, use))
    await context.test(`${place}, a table`, () => checkConstantCall('(TABLE lookup)', schema, firstUses['INSERT']!))
  }
})

test('a client that prepared its statement before the index does not share its result', { skip }, async (context) => {
  context.after(() => admin.query('DROP SCHEMA calls CASCADE'))
  await admin.query('CREATE SCHEMA calls AUTHORIZATION app')
  await using owner = await connectAs(cluster.urlOf(1), 'b')
  await owner.client.query(`CREATE TABLE item (v text);
    CREATE FUNCTION tenant() RETURNS text IMMUTABLE RETURN current_setting('app.tenant')`)
  await using one = await connectAs(narrow.url, 'a')
  await using two = await connectAs(narrow.url, 'b')
  const insert = async (...values: readonly string[]): Promise<void> => {
    for (const [index, { client }] of [one, two].entries())
      await client.query({ name: 'add', text: 'INSERT INTO item VALUES ($1)', values: [values[index]] })
  }
  await insert('x', 'y')
  await owner.value('CREATE INDEX ON item ((v || tenant()))')
  await insert('a', 'b')
  assert.equal(await owner.value("SELECT v FROM item WHERE v || tenant() = 'bb'"), 'b')
})

const computed = "SELECT run('set ' || reverse('eman.detupmoc') || ' = a')"

/** Divides by zero when it is executed, not when it is planned. */
const failure = '1 / (clock_timestamp() IS NULL)::int'

/**
 * Session state that cannot move to another connection: the statement that creates it, a query that shows it, and the
 * expected result.
 */
const immovable: Readonly<Record<string, readonly [statement: string, query: string, own: unknown]>> = {
  'a setting with a computed name': [computed, setting('computed.name'), 'a'],
  'a setting that only a superuser can change': [
    'SELECT as_owner()',
    "SELECT current_setting('log_min_duration_statement')",
    '1d',
  ],
  'a prepared statement of a failed transaction': [
    `SELECT run('PREPARE "allwrite.mine" AS SELECT 7'), ${failure}`,
    'EXECUTE "allwrite.mine"',
    7,
  ],
  'an advisory lock of a failed transaction': [
    `SELECT run('SELECT pg_advisory_lock(7)'), ${failure}`,
    'SELECT pg_advisory_unlock(7)',
    true,
  ],
  'a temporary table': ["SELECT run('CREATE TEMP TABLE mine AS SELECT 7')", 'TABLE mine', 7],
  'a cursor': ["SELECT run('DECLARE mine CURSOR WITH HOLD FOR SELECT 7')", 'FETCH mine', 7],
  'a channel': ["SELECT run('LISTEN mine')", 'SELECT pg_listening_channels()', 'mine'],
  'a seed': [`SELECT run('SELECT setseed(0.5)'), ${failure}`, 'SELECT random()', 0.9851677175347999],
  'a seed set by SET': ['SET seed = 0.5', 'SELECT random()', 0.9851677175347999],
  'a seed set by dynamic SQL': ["SELECT run('SET seed = 0.5')", 'SELECT random()', 0.9851677175347999],
  'a seed set by set_config()': ["SELECT set_config('seed', '0.5', true)", 'SELECT random()', 0.9851677175347999],
  'the library of an unknown extension': [
    "SELECT unknown_code('a')",
    "SELECT count(*)::int FROM pg_get_loaded_modules() WHERE module_name = 'fuzzystrmatch'",
    1,
  ],
  'the dblink library': [
    'SELECT dblink_get_connections()',
    "SELECT count(*)::int FROM pg_get_loaded_modules() WHERE module_name = 'dblink'",
    1,
  ],
}

test('state that cannot move stays with its client', { skip }, async (context) => {
  await admin.query(`CREATE EXTENSION dblink; CREATE FUNCTION as_owner() RETURNS text LANGUAGE sql SECURITY DEFINER
    RETURN set_config('log_min_duration_statement', '1d', false);
    CREATE FUNCTION unknown_code(text) RETURNS text LANGUAGE c VOLATILE STRICT AS '$libdir/fuzzystrmatch', 'soundex'`)
  for (const [state, [statement, query, own]] of Object.entries(immovable)) {
    await context.test(state, async () => {
      await using one = await connect(cluster.url)
      await using two = await connect(cluster.url)
      await one.client.query(statement).catch((thrown: unknown) => assert.equal(fieldsOf(thrown).code, '22012'))
      // The pool lends the connection that was returned last. The open transaction then keeps it from the first client.
      await two.client.query('BEGIN')
      const theirs = await two.value(query).catch((thrown: unknown) => {
        assert.match(fieldsOf(thrown).code, /^(26000|34000|42P01)$/)
      })
      assert.notEqual(theirs, own)
      assert.equal(await one.value(query), own)
    })
  }
})

test(
  'a backend that has run an IMMUTABLE function of an unknown library serves no other client',
  { skip },
  async (context) => {
    const library = join(tmpdir(), `unknown_${process.pid}.so`)
    const directory = (await admin.query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")).rows[0].setting
    await copyFile(join(String(directory), 'fuzzystrmatch.so'), library)
    context.after(() => admin.query('DROP FUNCTION labelled CASCADE').finally(() => rm(library)))
    await admin.query(`CREATE FUNCTION labelled(text) RETURNS text LANGUAGE c IMMUTABLE STRICT AS '${library}', 'soundex';
    CREATE OPERATOR @@@@ (RIGHTARG = text, FUNCTION = labelled)`)
    const loaded = "SELECT count(*)::int FROM pg_get_loaded_modules() WHERE file_name ^@ 'unknown_'"
    for (const call of ["SELECT labelled('a')", "SELECT @@@@ 'a'"]) {
      await using first = await connect(narrow.url)
      await first.value(call)
      await first.client.end()
      await using second = await connect(narrow.url)
      assert.equal(await second.value(loaded), 0, call)
    }
  },
)

test('a role and an ordinary setting made by a function follow their client', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  await one.value("SELECT run('SET work_mem = 777')")
  await one.value("SELECT run('SET ROLE other')")
  const shown = "SELECT current_user || ' ' || current_setting('work_mem')"
  assert.notEqual(await two.value("SELECT current_setting('work_mem')"), '777kB')
  assert.equal(await two.value('SELECT current_user'), 'app')
  assert.equal(await one.value(shown), 'other 777kB')
})

test('a seed that a function has set by SET stays with its client', { skip }, async (context) => {
  context.after(() => admin.query('DROP FUNCTION sow'))
  await admin.query("CREATE FUNCTION sow() RETURNS void LANGUAGE plpgsql AS 'BEGIN SET seed = 0.5; END'")
  await using one = await connect(cluster.url)
  await using two = await connect(cluster.url)
  await one.value('SELECT sow()')
  await two.client.query('BEGIN')
  assert.notEqual(await two.value('SELECT random()'), 0.9851677175347999)
  assert.equal(await one.value('SELECT random()'), 0.9851677175347999)
})

test('a function that deallocates prepared statements does not break other clients’', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  const prepared = { name: 'seven', text: 'SELECT 7 AS n' }
  await two.client.query(prepared)
  await one.value("SELECT run('DEALLOCATE ALL')")
  assert.deepEqual((await two.client.query(prepared)).rows, [{ n: 7 }])
})

test('a client can set temp_buffers although another client has used a temporary table', { skip }, async () => {
  const useTemp = 'CREATE TEMP TABLE scratch ON COMMIT DROP AS SELECT 1'
  await using first = await connect(narrow.url)
  await first.client.query(useTemp)
  await first.client.end()
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  await one.client.query("SET temp_buffers = '32MB'")
  await two.client.query(useTemp)
  assert.equal(await one.value('SHOW temp_buffers'), '32MB')
})

test('triggers, dynamic SQL and transaction-level settings pin no client', { skip }, async () => {
  await admin.query(`CREATE TABLE audited (id int);
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql SET search_path = public AS $$
    BEGIN EXECUTE format('SET LOCAL audit.row%s = 1', NEW.id); PERFORM txid_current(); RETURN NEW; END $$;
    CREATE TRIGGER audit BEFORE INSERT ON audited FOR EACH ROW EXECUTE FUNCTION audit()`)
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  for (let id = 0; id < 8; id++) await (id % 2 === 0 ? one : two).value(`INSERT INTO audited VALUES (${id})`)
  assert.equal(await one.value('SELECT count(*)::int FROM audited'), 8)
})

test('a client is no longer pinned once it has reset its unknown setting', { skip }, async () => {
  await using one = await connect(narrow.url)
  await using two = await connect(narrow.url)
  await one.value(computed)
  await one.value('RESET ALL')
  assert.equal(await two.value(setting('computed.name')), '')
})

test(
  'with EXCLUDE_VARIABLE_SETS an unknown setting is reset for the next client; InitQuery’s are kept',
  { skip },
  async () => {
    await using proxy = await narrowProxy(
      'SessionPinningFilters=EXCLUDE_VARIABLE_SETS',
      'InitQuery=SET init.value = kept',
    )
    await using one = await connect(proxy.url)
    await using two = await connect(proxy.url)
    await one.value("SELECT login('a')")
    assert.equal(await two.value(setting('init.value')), 'kept')
    await one.value(computed)
    assert.equal(await two.value(setting('computed.name')), '')
    assert.equal(await two.value(setting('init.value')), 'kept')
    assert.equal(await one.value(tenant), 'a')
  },
)

test('statement batching does not evaluate one client’s expressions with another’s settings', { skip }, async () => {
  await admin.query(`CREATE DOMAIN own_tenant AS text DEFAULT current_setting('app.tenant');
    CREATE DOMAIN checked AS text CHECK (VALUE = current_setting('app.tenant'));
    CREATE TYPE pair AS (value checked);
    CREATE TABLE by_default (expected text, actual own_tenant);
    CREATE TABLE by_check (value pair[]);
    CREATE TABLE parent (id int PRIMARY KEY);
    CREATE TABLE by_action (id int, actual int DEFAULT current_setting('app.tenant')::int REFERENCES parent ON DELETE SET DEFAULT);
    INSERT INTO parent SELECT generate_series(0, 999);
    INSERT INTO by_action SELECT g, g FROM generate_series(100, 499) g`)
  await Promise.all(
    Array.from({ length: 8 }, async (_, index) => {
      await using session = await connect(cluster.urlOf(1))
      await session.value(`SET app.tenant = ${index}`)
      for (let i = 0; i < 50; i++) await session.value(`INSERT INTO by_default (expected) VALUES ('${index}')`)
      for (let i = 0; i < 50; i++) await session.value(`INSERT INTO by_check VALUES ('{(${index})}')`)
      for (let i = 0; i < 50; i++) await session.value(`DELETE FROM parent WHERE id = ${100 + 50 * index + i}`)
    }),
  )
  const { rows } =
    await admin.query(`SELECT (SELECT count(*)::int FROM by_default WHERE actual <> expected) AS defaults,
    (SELECT count(*)::int FROM by_action WHERE actual <> (id - 100) / 50) AS actions`)
  assert.deepEqual(rows, [{ defaults: 0, actions: 0 }])
})

for (const [encoding, otherEncoding] of Object.entries({
  WIN1252: 'UTF8',
  EUC_JP: 'LATIN2',
  SQL_ASCII: 'UTF8',
  UTF8: 'KOI8R',
}))
  test(`the text of a session's state survives client_encoding ${encoding}`, { skip }, async () => {
    // No encoding but UTF8 has all of these characters. The driver always sends UTF-8, so the SQL is ASCII.
    const text = `Ü€ж日😀${encoding.toLowerCase()}`
    const hex = Buffer.from(text).toString('hex')
    const names = ['app.tenant', 'role']
    await admin.query(`CREATE ROLE "${text}" ROLE app`)
    await using one = await connect(narrow.url)
    await using other = await connect(narrow.url)
    await one.value(`SET app.größe = 'XL'`)
    await one.value(`SET client_encoding = '${encoding}'`)
    await other.value(`SET client_encoding = '${otherEncoding}'`)
    for (const name of names)
      await one.value(`SELECT length(set_config('${name}', convert_from('\\x${hex}', 'UTF8'), false))`)
    const read = (name: string) => `SELECT encode(convert_to(current_setting('${name}'), 'UTF8'), 'hex')`
    for (const name of names) {
      assert.equal(await other.value(tenant), '')
      assert.equal(await one.value(read(name)), hex, name)
    }
    assert.equal(await one.value(String.raw`SELECT current_setting(U&'app.gr\00F6\00DFe')`), 'XL')
    assert.equal(await one.value('SHOW client_encoding'), encoding)
    assert.equal(await other.value('SHOW client_encoding'), otherEncoding)
  })
