/**
 * Gives the agent's role the cluster's current secret as its password. A data directory has an earlier one after a rotation
 * (ADR 91), and so has the template, a backup, or a copy of a donor that has not restarted yet.
 *
 * The earlier password may no longer be known, so the server trusts the role for one login. No client is connected yet, and only
 * the cluster's user can open the socket. If the agent is killed meanwhile, the next start rewrites pg_hba.conf.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type pg from 'pg'
import { isWrongPassword } from '../../core/secrets.ts'
import { verifierOfPassword } from '../../wire/pgwire/scram-client.ts'
import { defaultIterations } from '../../wire/pgwire/scram.ts'
import { agentRole } from '../catalog/agent-role.ts'

export interface AgentPasswordOptions {
  readonly dataDir: string
  readonly password: string
  /** Logs in as the agent's role with `password`. */
  readonly connect: () => Promise<pg.Client>
  /** Resolves when the server applies the current pg_hba.conf to new connections. */
  readonly reload: () => Promise<void>
}

const saltBytes = 16

/** Does nothing if the role already has the password. */
export async function setAgentPassword(options: AgentPasswordOptions): Promise<void> {
  try {
    return await (await options.connect()).end()
  } catch (thrown) {
    if (!isWrongPassword(thrown)) throw thrown
  }
  const admin = await connectTrusted(options)
  try {
    const verifier = verifierOfPassword(options.password, randomBytes(saltBytes), defaultIterations)
    await admin.query('SET default_transaction_read_only = off; SET session_replication_role = replica')
    await admin.query(`ALTER ROLE ${agentRole} PASSWORD '${verifier}'`)
  } finally {
    await admin.end()
  }
}

async function connectTrusted({ dataDir, connect, reload }: AgentPasswordOptions): Promise<pg.Client> {
  const path = join(dataDir, 'pg_hba.conf')
  const rules = readFileSync(path, 'utf8')
  try {
    writeFileSync(path, `local all ${agentRole} trust\n${rules}`)
    await reload()
    return await connect()
  } finally {
    writeFileSync(path, rules)
    await reload()
  }
}
