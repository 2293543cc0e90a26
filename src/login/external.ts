/**
 * The methods `cert` and `ldap`, which do not use the role's password (auth.c).
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { HbaRule } from '../wire/hba/rules.ts'
import type { Proof } from './audit.ts'
import { requireLogin, wrongCertificateReason, type RoleRecord } from './authenticate.ts'
import { checkLdapPassword } from './ldap.ts'
import { proxyRole } from './proxy-token.ts'
import type { ClientCertificate } from './tls.ts'

/** The roles of the agents and the proxies. No certificate or directory entry with such a name may log in. */
const reservedRoles: ReadonlySet<string> = new Set(['allwrite', proxyRole])

/** The client's credentials are wrong. The cause has the reason, which only the log shows. */
export class ExternalFailure extends AllwriteError {
  constructor({ method }: HbaRule, user: string, cause: unknown) {
    const message = `${method === 'ldap' ? 'LDAP' : 'certificate'} authentication failed for user "${user}"`
    super('protocol', message, { sqlState: '28000', cause })
  }
}

export interface ExternalClient {
  readonly user: string
  /** Undefined if the client has sent none, or one that is too long. */
  readonly password: string | undefined
  readonly clientCertificate: ClientCertificate
  /** True if the rule requires a certificate for the role's name, and the client has presented a different one. */
  readonly wrongCertificate: boolean
}

/**
 * Checks the client's credentials, and then that its role may log in.
 * @param rule the `cert` or `ldap` rule that has admitted the connection
 * @throws ExternalFailure; AllwriteError 28000, 28P01
 */
export async function checkExternally(
  rule: HbaRule,
  client: ExternalClient,
  role: RoleRecord | undefined,
): Promise<Proof> {
  const { user, password, clientCertificate } = client
  const fail = (cause: unknown): never => {
    throw new ExternalFailure(rule, user, cause)
  }
  if (reservedRoles.has(user)) fail("The role is reserved for the cluster's own connections.")
  if (client.wrongCertificate) fail(wrongCertificateReason)
  let proof: Proof
  if (rule.ldap !== undefined) {
    if (password === '') throw new AllwriteError('protocol', 'empty password returned by client', { sqlState: '28P01' })
    const identity = await checkLdapPassword(rule.ldap, user, password ?? fail('The password is too long.')).catch(fail)
    proof = { method: 'ldap', identity }
  } else if (clientCertificate.state === 'verified') proof = { method: 'cert', identity: clientCertificate.subject }
  else return fail('The client has presented no certificate.')
  requireLogin(user, role)
  // The agent logs in to its server with a verifier, to which the server applies VALID UNTIL.
  if (role.expired)
    throw new AllwriteError('protocol', `the VALID UNTIL time of role "${user}" has passed`, {
      sqlState: '28000',
      detail: 'In a cluster, VALID UNTIL applies to all authentication methods.',
    })
  return proof
}
