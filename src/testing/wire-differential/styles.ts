/**
 * The ways in which drivers send statements, by feature. Each style ends with ReadyForQuery.
 *
 * @module
 */
import { isError } from './codec.ts'
import type { Dialogue, Driver } from './driver.ts'
import { execution, flush, inline, query, sync, type Message } from './script.ts'
import { plainSpelling, type Statement } from './statements.ts'

/** The OIDs of built-in functions, which are the same on every server. */
const oids = { int4div: 154, currentSetting: 2077, setConfig: 2078 }

const idleTimeoutMs = 400

const increment = 'update @.t set v = v + 1 where id = $1 returning v'

const simple = (driver: Driver): Dialogue<unknown> => driver.send([query(driver.sql())])

const openPortal = (driver: Driver, portal: string): Message[] => {
  const statement = driver.pick<Statement>(['select id, v from @.t order by id'], driver.work())
  return [...driver.bind(statement, portal), ['D', 'P', portal], ['E', portal, driver.pick(1, 2)]]
}

export const styles: Readonly<Record<string, (driver: Driver) => Dialogue<unknown>>> = {
  simple,
  multi: (driver) => driver.send([query(...driver.several(() => driver.sql()))]),
  // libpq and node-postgres
  unnamed: (driver) => driver.send([...driver.call(), sync]),
  // The node batches a session's writes only after several in a row.
  *repeated(driver) {
    const { features, pick, session } = driver
    const write: Statement = features.has('ddl')
      ? ['update @.shape set a = $1 where id = 1 returning *', pick('16777217', '007', '1.5')]
      : [increment, session * 100 + 1]
    for (let left = driver.status === 'I' ? 7 : 1; left > 0; left--) yield* driver.send([...driver.call(write), sync])
  },
  // With libpq, the unnamed statement can run again until another Parse or a Query replaces it.
  *rebind(driver) {
    const { pick, session } = driver
    const run: Message[] = [
      ['B', '', '', [session * 100 + 1]],
      ['E', '', 0],
    ]
    for (let left = driver.status === 'I' ? pick(1, 7) : 1; left > 0; left--)
      if ((yield* driver.send([['P', '', increment], ...run, sync])).some(isError)) return
    const between = pick<Message[]>([], [['D', 'S', '']], [['C', 'S', '']], [['P', '', 'selec']], [query(driver.sql())])
    yield* driver.send([...between, sync])
    // After an error, the server skips the Parse.
    if (driver.random.chance(0.3)) yield* driver.send([['D', 'P', 'missing'], ...execution('select 2'), sync])
    yield* driver.send([...run, ...(driver.random.chance(0.5) ? driver.call() : []), sync])
  },
  // JDBC, pgx and Npgsql
  batch: (driver) => driver.send([...driver.several(() => driver.call()).flat(), sync]),
  // A query with only one statement would make PostgreSQL 18 itself fail with XX000.
  'query-in-batch': (driver) => driver.send([...driver.call(), query('select 1', 'select 2', driver.sql()), sync]),
  // postgres.js, and libpq's pipeline mode
  pipeline(driver) {
    const { random } = driver
    const request = (): Message[] =>
      random.chance(0.2)
        ? [query(driver.sql())]
        : [...driver.call(), ...(random.chance(0.3) ? driver.call() : []), sync]
    return driver.send(driver.several(request).flat())
  },
  // lib/pq and pgx wait for the description after a Sync. postgres.js and asyncpg do so after a Flush.
  *described(driver) {
    const [sql, ...values] = driver.statement()
    const name = driver.features.has('named') ? driver.newName() : ''
    if (name !== '') driver.prepared.set(name, [sql, ...values])
    const events = yield* driver.send([['P', name, sql], ['D', 'S', name], driver.pick(sync, flush)])
    yield* driver.send(events.some(isError) ? [sync] : [['B', '', name, values], ['E', '', 0], sync])
  },
  named(driver) {
    const repeats = driver.prepared.size > 0 && driver.random.chance(0.6)
    return driver.send([...driver.call(repeats ? driver.pick(...driver.prepared.values()) : undefined), sync])
  },
  // JDBC and pgx evict a statement with Close, and psycopg and PDO with DEALLOCATE. Its name is then free.
  *evict(driver) {
    const { pick, prepared } = driver
    if (prepared.size === 0) return yield* driver.send([...driver.call(), sync])
    const name = pick(...prepared.keys())
    prepared.delete(name)
    const sql = driver.spell(`deallocate ${pick('', 'prepare ')}${pick(name, `"${name}"`)}`)
    yield* driver.send(pick<Message[]>([['C', 'S', name], sync], [query(sql)], [...execution(sql), sync]))
    return yield* driver.send([pick<Message>(['D', 'S', name], ['P', name, 'select 2']), sync])
  },
  // SQL and the protocol share the names of statements and portals.
  'sql-names'(driver) {
    const { pick, prepared, portals } = driver
    const fetches = [...portals].map((name) => `fetch 1 from "${name}"`)
    // PostgreSQL's EXECUTE is meant only for the statements that PREPARE accepts.
    const queries = [...prepared].filter(([, [sql]]) => /^(select|insert|update|delete|with)/.test(plainSpelling(sql)))
    const executes = queries.map(([name, [, ...values]]) => {
      const parameters = values.map((_, at) => `$${at + 1}`).join(', ')
      return `execute ${pick(name, `"${name}"`)}${values.length > 0 ? inline(` (${parameters})`, values) : ''}`
    })
    if (fetches.length + executes.length === 0) return driver.send([...driver.call(), sync])
    const sql = driver.spell(pick(...fetches, ...executes))
    return driver.send(pick([query(sql)], [query('select 1', sql)], [...execution(sql), sync]))
  },
  // In pipeline mode, psycopg fetches results before the Sync.
  *flush(driver) {
    for (let left = driver.pick(1, 2, 3); left > 0; left--)
      if ((yield* driver.send([...driver.call(), flush])).some(isError)) break
    yield* driver.send([sync])
  },
  // JDBC with a fetch size or a row limit, and asyncpg
  *portal(driver) {
    const { pick, portals } = driver
    const continues = portals.size > 0 && driver.random.chance(0.7)
    const portal = continues ? pick(...portals) : pick('', driver.newName(), driver.newName())
    const next = pick<Message>(['C', 'P', portal], ['E', portal, 1], ['E', portal, 3], ['E', portal, 0])
    const events = yield* driver.send([...(continues ? [next] : openPortal(driver, portal)), sync])
    if (portal !== '' && driver.status === 'T' && events.includes('s')) portals.add(portal)
    else portals.delete(portal)
  },
  // pg-cursor and postgres.js
  *stream(driver) {
    const portal = driver.pick('', driver.newName())
    let events = yield* driver.send([...openPortal(driver, portal), flush])
    while (events.includes('s') && driver.random.chance(0.7)) events = yield* driver.send([['E', portal, 2], flush])
    yield* driver.send([['C', 'P', portal], sync])
  },
  // PostgreSQL does not apply this timeout before a Sync.
  *idle(driver) {
    if (driver.status !== 'I' || driver.random.chance(0.7)) return yield* simple(driver)
    yield* driver.send([query(`set idle_in_transaction_session_timeout = ${idleTimeoutMs}`)])
    yield* driver.send([...openPortal(driver, ''), flush])
    return yield* driver.send([sync, query('reset idle_in_transaction_session_timeout')], {
      idleMs: idleTimeoutMs * 1.5,
    })
  },
  // JDBC sends BEGIN and its savepoint together with the statement.
  *autosave(driver) {
    if (driver.status === 'E') return yield* simple(driver)
    const begin = driver.status === 'I' ? driver.call(['begin']) : []
    const events = yield* driver.send([...begin, query('savepoint auto'), ...driver.call(driver.work()), sync])
    return events.some(isError) && (yield* driver.send([query('rollback to savepoint auto')]))
  },
  // An ORM tries a statement in a savepoint. An upsert that fails in its second index pauses the transaction's streaming.
  *nested(driver) {
    if (driver.status === 'E') return yield* simple(driver)
    const { pick } = driver
    const key = driver.session * 100
    const send = (...[sql, ...values]: Statement): Dialogue<readonly string[]> =>
      driver.send(pick([query(inline(sql, values))], [...driver.call([sql, ...values]), sync]))
    const upsert: Statement = ['insert into @.pair values ($1, $2) on conflict (id) do nothing', key, key + 1]
    if (driver.status === 'I') yield* send(driver.begin())
    yield* send('savepoint nested')
    for (let left = pick(1, 2); left > 0; left--)
      if ((yield* send(...pick<Statement>(upsert, ['lock table @.missing'], driver.work()))).some(isError))
        yield* send('rollback to nested')
    if (driver.random.chance(0.5)) return undefined
    yield* send('delete from @.pair where id = $1', key + pick(2, 3))
    return yield* send('commit')
  },
  copy(driver) {
    const { random, pick } = driver
    const key = driver.session * 100 + 10 + random.int(80)
    const data = `${key}\t1\n${random.chance(0.2) ? 'bad' : key + 1}\t${pick('2', driver.text())}\n`
    const cut = 1 + random.int(data.length - 1)
    const copy = { chunks: [data.slice(0, cut), data.slice(cut)], fails: random.chance(0.2) }
    const sql = driver.spell(`copy @.${pick('log', 'log', 'audited', 'missing')} from stdin`)
    const other = (): string[] => (random.chance(0.3) ? [driver.sql()] : [])
    return driver.send(random.chance(0.4) ? [...execution(sql), sync] : [query(...other(), sql, ...other())], { copy })
  },
  // psycopg describes the portal of a cursor that it has declared.
  cursor: (driver) => (driver.random.chance(0.3) ? driver.send([['D', 'P', 'c'], sync]) : simple(driver)),
  'fast-path': (driver) =>
    driver.send([
      driver.pick<Message>(
        ['F', oids.int4div, [6, driver.pick(0, 2)]],
        ['F', oids.currentSetting, ['timezone']],
        ['F', oids.setConfig, ['timezone', 'Africa/Cairo', driver.pick('true', 'false')]],
      ),
    ]),
  cancel(driver) {
    if (driver.random.chance(0.6)) return simple(driver)
    const head = driver.pick('select', `update @.t set v = v + 1 where id = ${driver.session * 100 + 1} returning`)
    const sql = `${head} pg_sleep(200), %n`
    return driver.send(driver.pick([query(sql)], [...execution(sql), sync]), { cancels: true })
  },
}
