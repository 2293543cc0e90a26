/**
 * Checks a password with an LDAP server, by simple bind or by search and bind (auth.c, CheckLDAPAuth). With TLS, the
 * server's certificate must be valid for its name and for an authority that Node.js trusts.
 *
 * @module
 */
import type { Client } from 'ldapts'
import type { LdapMode, LdapOptions } from '../wire/hba/ldap-options.ts'

/** After this time without a connection or a response, the next server is tried. */
const timeoutMs = 5_000

/** A result that another server would give too. */
class Rejection extends Error {}

/**
 * Returns the distinguished name of the user.
 * @param password must not be empty, because a server may accept that as an anonymous bind
 * @throws Error with the reason, which only the log may show
 */
export async function checkLdapPassword(options: LdapOptions, user: string, password: string): Promise<string> {
  const ldap = await import('ldapts')
  const problems: string[] = []
  for (const url of options.urls) {
    const client = new ldap.Client({ url, timeout: timeoutMs, connectTimeout: timeoutMs })
    let step = 'connect'
    const bind = (dn: string, secret: string): Promise<void> => {
      step = `bind as "${dn}"`
      // The library would take such a name for a SASL mechanism.
      if (ldap.SASL_MECHANISMS.some((name) => name === dn)) throw new Rejection('invalid distinguished name')
      return client.bind(dn, secret)
    }
    try {
      const { mode, startTls } = options
      if (startTls) await client.startTLS()
      if (mode.kind === 'search') await bind(mode.bindDn, mode.bindPassword).then(() => (step = 'search'))
      const dn = mode.kind === 'search' ? await search(client, mode, user) : mode.prefix + user + mode.suffix
      await bind(dn, password)
      return dn
    } catch (thrown) {
      const reason = thrown instanceof ldap.ResultCodeError ? `${thrown.name}: ${thrown.message.trim()}` : thrown
      problems.push(`Could not ${step} on ${url}: ${reason instanceof Error ? reason.message : String(reason)}.`)
      if (thrown instanceof Rejection || thrown instanceof ldap.ResultCodeError) break
    } finally {
      void client.unbind().catch(() => undefined)
    }
  }
  throw new Error(problems.join(' '))
}

async function search(client: Client, mode: LdapMode & { kind: 'search' }, user: string): Promise<string> {
  // These characters would change the meaning of the filter.
  if (/[*()\\/]/.test(user)) throw new Rejection('invalid character in user name')
  const filter = mode.filter.replaceAll('$username', () => user)
  // The attribute 1.1 stands for none (RFC 4511, 4.5.1.8).
  const { searchEntries } = await client.search(mode.baseDn, {
    scope: mode.scope,
    filter,
    attributes: ['1.1'],
    sizeLimit: 2,
  })
  const [entry, second] = searchEntries
  if (entry === undefined) throw new Rejection(`no entry matches ${filter}`)
  if (second !== undefined) throw new Rejection(`several entries match ${filter}`)
  return entry.dn
}
