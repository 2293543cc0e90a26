/**
 * Opens the SQL session that `backtrack`, `history` and `clone --at` use. It logs in as `allwrite psql` does.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import type { Client, ClientConfig } from 'pg'
import { AllwriteError } from '../../core/errors.ts'
import { errorTextOf } from '../../postgres/index.ts'
import { pathsOf, readClusterFile } from '../data-dir/cluster-dir.ts'
import { fieldsOf } from '../json.ts'
import { appUser } from '../config/options.ts'
import { findValidPassword } from '../data-dir/password.ts'
import { notRunningError } from '../processes/unattended.ts'
import { readStatus } from './commands/status.ts'

/**
 * Calls `work` with a connection to a serving node of this machine.
 * @throws AllwriteError configuration: the login failed | postgres: a statement failed
 */
export async function withNode<Result>(
  data: string,
  database: string,
  work: (client: Client) => Promise<Result>,
): Promise<Result> {
  const client = await connect(data, database)
  try {
    return await work(client)
  } catch (thrown) {
    const { detail, hint, code } = fieldsOf(thrown)
    if (typeof code !== 'string' || !(thrown instanceof Error) || thrown instanceof AllwriteError) throw thrown
    const text = (value: unknown): string | undefined => (typeof value === 'string' ? value : undefined)
    throw new AllwriteError('postgres', thrown.message, { detail: text(detail), hint: text(hint), sqlState: code })
  } finally {
    await client.end()
  }
}

async function connect(data: string, database: string): Promise<Client> {
  const dir = resolve(data)
  const { nodes } = await readStatus(data)
  const members = readClusterFile(dir)?.members ?? []
  const node = nodes.find(({ id, state }) => state === 'serving' && members.some((member) => id === `n${member}`))
  if (node === undefined) throw notRunningError(data)
  const { hostname: host, port } = new URL(node.url)
  // If the stored password is outdated, the driver uses PGPASSWORD or ~/.pgpass.
  const password = await findValidPassword(dir)
  const config = { host, port: Number(port), user: appUser, database, ...(password !== undefined && { password }) }
  // The node is on the loopback interface, where its certificate's name does not match. Channel binding authenticates it.
  const tls = { ssl: { rejectUnauthorized: false, ...clientCertificate() }, enableChannelBinding: true }
  try {
    return await open({ ...config, ssl: false }).catch((refusal: unknown) => {
      // As with libpq's sslmode=allow: if pg_hba.conf rejects the plain connection, try TLS.
      if (fieldsOf(refusal)['code'] !== '28000') throw refusal
      return open({ ...config, ...tls }).catch((thrown: unknown) => {
        throw errorTextOf(thrown).includes('does not support SSL') ? refusal : thrown
      })
    })
  } catch (thrown) {
    const errorText = errorTextOf(thrown)
    const isAboutPassword = errorText.includes('password') && password === undefined
    throw new AllwriteError('configuration', `could not log in to ${node.id} as "${appUser}"`, {
      detail: errorText.includes('password must be')
        ? 'The password was changed, and the new password was not supplied.'
        : errorText,
      hint: isAboutPassword
        ? `Set PGPASSWORD, add the password to ~/.pgpass, or write it to "${pathsOf(dir).secret}" as appPassword.`
        : errorText.includes('client certificate')
          ? 'Set PGSSLCERT and PGSSLKEY.'
          : undefined,
      cause: thrown,
    })
  }
}

function clientCertificate(): { readonly cert?: Buffer; readonly key?: Buffer } {
  const { PGSSLCERT, PGSSLKEY } = process.env
  if (!PGSSLCERT || !PGSSLKEY) return {}
  try {
    return { cert: readFileSync(PGSSLCERT), key: readFileSync(PGSSLKEY) }
  } catch (thrown) {
    throw new AllwriteError('configuration', 'could not read PGSSLCERT or PGSSLKEY', { detail: errorTextOf(thrown) })
  }
}

async function open(config: ClientConfig): Promise<Client> {
  const pg = await import('pg')
  const client = new pg.Client({ ...config, application_name: 'allwrite backtrack' })
  client.on('error', () => undefined)
  try {
    await client.connect()
    return client
  } catch (thrown) {
    await client.end()
    throw thrown
  }
}
