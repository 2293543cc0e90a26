/**
 * Checks whether the stored password of `postgres` is still valid, since a user may have changed it. The check compares
 * it with the SCRAM verifier in a running server. A test login would also work, but failed logins slow down the user's
 * own.
 *
 * @module
 */
import { serverSocketPort, superuser } from '../../postgres/index.ts'
import { parseVerifier } from '../../wire/pgwire/scram.ts'
import { verifierOfPassword } from '../../wire/pgwire/scram-client.ts'
import { readClusterFile, readSecrets } from './cluster-dir.ts'
import { appUser, database } from '../config/options.ts'
import { findSocketDir, socketsIn } from './socket-dir.ts'

export { withPassword } from '../config/url-password.ts'

const answerMsMax = 2_000

/**
 * Returns the password stored in the cluster directory, or undefined if it is no longer the role's password. If no
 * server on this machine can confirm that, the password is assumed to be valid.
 */
export async function findValidPassword(dir: string): Promise<string | undefined> {
  const secrets = readSecrets(dir)
  if (secrets === undefined) return undefined
  const stored = await storedVerifier(dir, secrets.agentSecret)
  const verifier = parseVerifier(stored ?? '')
  const isGood =
    verifier === undefined || verifierOfPassword(secrets.appPassword, verifier.salt, verifier.iterations) === stored
  return isGood ? secrets.appPassword : undefined
}

/** Returns the role's verifier from the first node that responds. */
async function storedVerifier(dir: string, agentSecret: string): Promise<string | undefined> {
  const runtime = findSocketDir(dir)
  if (runtime === undefined) return undefined
  const { Client } = await import('pg')
  for (const node of readClusterFile(dir)?.members ?? []) {
    const client = new Client({
      host: socketsIn(runtime).node(node),
      port: serverSocketPort,
      user: superuser,
      password: agentSecret,
      database,
      connectionTimeoutMillis: answerMsMax,
      query_timeout: answerMsMax,
    })
    client.on('error', () => undefined)
    try {
      await client.connect()
      const { rows } = await client.query<{ verifier: string | null }>(
        'select rolpassword as verifier from pg_catalog.pg_authid where rolname = $1',
        [appUser],
      )
      return rows[0]?.verifier ?? undefined
    } catch {
      // The node is down or on another machine. Try the next one.
    } finally {
      client.end().catch(() => undefined)
    }
  }
  return undefined
}
