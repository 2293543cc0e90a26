/**
 * Subscribes the source to the cluster at the cutover, so that the application can return to it. The subscriptions
 * start disabled, because changes would circulate while both directions are active.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../core/quote.ts'
import { verifierOfPassword } from '../wire/pgwire/scram-client.ts'
import { formatConninfo, withoutLogging, type Connection } from './connection.ts'
import { dropSlot, dropSubscription, hasSubscription, publicationsOf, publishTables } from './feed.ts'
import { about, formatFinding, warning } from './finding.ts'
import { withoutTriggers } from './ledger.ts'
import { namesOf, type Move } from './plan.ts'
import { listTables } from './tables.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

/** PostgreSQL's default. */
const scramIterations = 4_096

/** The name of a database's subscription on the source, and of its role, slot and publication in the cluster. */
const nameOf = ({ database }: Move): string => database.feed.replace('import', 'way_back')

/** Lists the columns by which each table's rows are found. They are null for FULL on a publisher ($2), and without a key. */
const keysSql = `SELECT t.name, (
    SELECT ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]))
      FROM pg_index i WHERE i.indrelid = c.oid AND i.indimmediate AND NOT ($2 AND c.relreplident = 'f')
       AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END) AS key
  FROM unnest($1::text[]) t (name) JOIN pg_class c ON c.oid = t.name::regclass`

async function readKeys(
  side: Connection,
  names: readonly string[],
  isPublisher: boolean,
): Promise<Map<string, string[] | null>> {
  const rows = await side.query<{ name: string; key: string[] | null }>(keysSql, [names, isPublisher])
  return new Map(rows.map(({ name, key }) => [name, key]))
}

const hasEquality = (side: Connection, table: string): Promise<boolean> =>
  side.query(`SELECT DISTINCT * FROM ONLY ${table} LIMIT 0`).then(
    () => true,
    // A table without columns gives a syntax error.
    (thrown: unknown) => (/^42(?:883|601)$/.test(AllwriteError.from(thrown).sqlState) ? false : Promise.reject(thrown)),
  )

/**
 * A change whose row the source cannot look up would stop its subscription. The cluster may have another replica identity than the
 * source (ADR 70), and then sends whole rows. Returns the tables for which that does not help.
 */
async function matchIdentities(move: Move): Promise<string[]> {
  const names = (await listTables(move)).filter(({ filter }) => filter === null).map(({ name }) => name)
  const [needed, sent] = [await readKeys(move.source, names, false), await readKeys(move.target, names, true)]
  const unmatchable: string[] = []
  for (const [name, key] of needed) {
    const sentKey = sent.get(name)
    if (key === null && !(await hasEquality(move.source, name))) unmatchable.push(name)
    else if (sentKey != null && key?.every((column) => sentKey.includes(column)) !== true) {
      move.report(`setting REPLICA IDENTITY FULL on ${name} for the way back`)
      await move.target.use((client) =>
        client.query(`${withoutTriggers}; ALTER TABLE ONLY ${name} REPLICA IDENTITY FULL`),
      )
    }
  }
  return unmatchable
}

/** @throws AllwriteError if the source's role may not create a subscription. Nothing is changed. */
export async function requireWayBack({ source }: Move): Promise<void> {
  const sql = `BEGIN; CREATE SUBSCRIPTION allwrite_way_back CONNECTION 'password=none' PUBLICATION none WITH (connect = false); ROLLBACK`
  await source
    .use((client) => client.query(sql))
    .catch((thrown: unknown) => {
      const { sqlState, message } = AllwriteError.from(thrown)
      // Another cluster cannot try the command in a transaction. If it fails later, the import keeps following.
      if (sqlState === '25001') return
      if (sqlState !== '42501') throw thrown
      throw new AllwriteError('configuration', 'cannot set up the way back', {
        detail: message,
        hint: 'Use a superuser of the source, or from PostgreSQL 16 on a member of pg_create_subscription. The cutover has not begun.',
      })
    })
}

async function prepare(home: Connection, move: Move, { host, port }: Address): Promise<void> {
  const { context, database, source, target } = move
  const name = nameOf(move)
  const password = randomBytes(24).toString('base64url')
  await home.query(
    `CREATE ROLE ${name} LOGIN REPLICATION PASSWORD ${quoteLiteral(verifierOfPassword(password, randomBytes(16), scramIterations))}`,
  )
  await home.query(`GRANT CONNECT ON DATABASE ${quoteIdentifier(database.target)} TO ${name}`)
  const tables = await publishTables(move, target, name, `BEGIN; ${withoutTriggers}`, await matchIdentities(move))
  const incomplete = tables.filter(({ publishable }) => publishable !== 'all').map((table) => table.name)
  const finding = warning(
    'the way back omits changes to these tables',
    'Before you return to the source, copy them with pg_dump.',
  )
  for (const one of about(incomplete, finding)) move.report(formatFinding(one))
  const servers = [{ host, name: host, port }]
  const conninfo = formatConninfo({
    ...context.cluster.conninfo,
    servers,
    user: name,
    password,
    database: database.target,
    sslMode: 'prefer',
  })
  const [isSuperuser] = await namesOf(source, 'SHOW is_superuser')
  const [version] = await namesOf(source, 'SHOW server_version_num')
  await source.use(async (client) => {
    // The statement has a password. Only a superuser can keep it out of the source's log.
    if (isSuperuser === 'on') await client.query(withoutLogging('SESSION'))
    await client.query(
      `CREATE SUBSCRIPTION ${name} CONNECTION ${quoteLiteral(conninfo)} PUBLICATION ${publicationsOf(name)}
         WITH (copy_data = false, enabled = false${isSuperuser === 'on' && Number(version) >= 160_000 ? ', run_as_owner = true' : ''})`,
    )
  })
}

export async function prepareWayBack(home: Connection, moves: readonly Move[], address: Address): Promise<void> {
  for (const move of moves) await prepare(home, move, address)
}

/** Returns the names of the subscriptions, if any have been prepared. */
export async function enableWayBack(moves: readonly Move[]): Promise<string[]> {
  const enabled: string[] = []
  for (const move of moves) {
    if (!(await hasSubscription(move.source, nameOf(move)))) continue
    await move.source.query(`ALTER SUBSCRIPTION ${nameOf(move)} ENABLE`)
    enabled.push(nameOf(move))
  }
  return enabled
}

/** Removes whatever has been prepared. The role is created first and dropped last. */
export async function removeWayBack(home: Connection, moves: readonly Move[]): Promise<void> {
  for (const move of moves) {
    const name = nameOf(move)
    if ((await home.query('SELECT FROM pg_roles WHERE rolname = $1', [name])).length === 0) continue
    await dropSubscription(move.source, name)
    await dropSlot(move.target, name)
    await move.target.use((client) =>
      client.query(`${withoutTriggers}; DROP PUBLICATION IF EXISTS ${publicationsOf(name)}`),
    )
    await home.query(`REVOKE CONNECT ON DATABASE ${quoteIdentifier(move.database.target)} FROM ${name}`)
    await home.query(`DROP ROLE IF EXISTS ${name}`)
  }
}
