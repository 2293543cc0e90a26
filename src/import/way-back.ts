/**
 * Subscribes the source to the cluster at the cutover, so that the application can return to it. The subscriptions
 * start disabled, because changes would circulate while both directions are active.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { quoteIdentifier, quoteLiteral } from '../core/quote.ts'
import { verifierOfPassword } from '../wire/pgwire/scram-client.ts'
import { formatConninfo, type Connection } from './connection.ts'
import { dropSlot, dropSubscription, hasSubscription, publicationsOf, publishTables } from './feed.ts'
import { about, formatFinding, warning } from './finding.ts'
import { withoutTriggers } from './ledger.ts'
import { namesOf, type Move } from './plan.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

/** PostgreSQL's default. */
const scramIterations = 4_096

/** The name of a database's subscription on the source, and of its role, slot and publication in the cluster. */
const nameOf = ({ database }: Move): string => database.feed.replace('import', 'way_back')

async function prepare(home: Connection, move: Move, { host, port }: Address): Promise<void> {
  const { context, database, source, target } = move
  const name = nameOf(move)
  const password = randomBytes(24).toString('base64url')
  await home.query(
    `CREATE ROLE ${name} LOGIN REPLICATION PASSWORD ${quoteLiteral(verifierOfPassword(password, randomBytes(16), scramIterations))}`,
  )
  await home.query(`GRANT CONNECT ON DATABASE ${quoteIdentifier(database.target)} TO ${name}`)
  const tables = await publishTables(move, target, name, `BEGIN; ${withoutTriggers}`)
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
    if (isSuperuser === 'on')
      await client.query(
        `SET log_min_error_statement = panic; SET log_statement = none; SET log_min_duration_statement = -1`,
      )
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
