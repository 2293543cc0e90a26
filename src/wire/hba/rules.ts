/**
 * Parses client authentication rules in PostgreSQL's pg_hba.conf format (manual, "The pg_hba.conf File"). The first
 * rule that matches a connection applies. If none matches, the connection is rejected.
 *
 * The parser rejects, with an explanation, the features that Allwrite cannot interpret as PostgreSQL does: included
 * files, regular expressions, user name maps, and the methods that {@link HbaMethod} lacks. It accepts `local`
 * lines, but they never match, because clients cannot connect over a Unix socket.
 *
 * If any line is invalid, {@link parseHba} reports all invalid lines and returns no rules.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { parseAddress } from './address.ts'
import type { AddressTest } from './address.ts'
import { ldapOptionNames, parseLdapOptions, type LdapOptions } from './ldap-options.ts'
import { hbaLines } from './tokens.ts'
import type { Field, HbaLine, Token } from './tokens.ts'

const methods = ['scram-sha-256', 'md5', 'cert', 'ldap', 'reject'] as const

/** As in PostgreSQL, `md5` uses SCRAM for a role that has a SCRAM verifier. */
export type HbaMethod = (typeof methods)[number]

/**
 * `verify-ca` requires a certificate signed by the configured CA. `verify-full` also requires its common name to be the
 * role name.
 */
export type ClientCert = 'no' | 'verify-ca' | 'verify-full'

export interface HbaRule {
  /** The rule's line number in the file, starting at 1. */
  readonly line: number
  readonly connection: 'host' | 'hostssl' | 'hostnossl'
  readonly databases: Field
  readonly users: Field
  readonly address: AddressTest
  /** The host name or suffix that the client must have, in lower case. */
  readonly hostName: string | undefined
  readonly method: HbaMethod
  readonly clientCert: ClientCert
  /** Set if the method is `ldap`. */
  readonly ldap: LdapOptions | undefined
}

export const defaultHbaText = 'host all all all md5\n'

/** Returns the rules that apply if there is no pg_hba.conf. */
export const defaultRules = (): readonly HbaRule[] => parseHba(defaultHbaText, 'default')

/**
 * Parses the text of a pg_hba.conf file.
 * @param path the file name to use in errors
 * @throws AllwriteError configuration, with one DETAIL line per invalid line
 */
export const parseHba = (text: string, path: string): readonly HbaRule[] => {
  const rules: HbaRule[] = []
  const wrong: string[] = []
  const hints = new Set<string>()
  for (const line of hbaLines(text)) {
    try {
      const rule = parseLine(line)
      if (rule !== undefined) rules.push(rule)
    } catch (error) {
      if (!(error instanceof AllwriteError)) throw error
      wrong.push(`line ${line.line}: ${error.message}`)
      if (error.hint !== undefined) hints.add(error.hint)
    }
  }
  if (wrong.length === 0 && rules.length === 0) wrong.push('configuration file contains no entries')
  if (wrong.length === 0) return rules
  throw new AllwriteError('configuration', `configuration file "${path}" contains errors`, {
    detail: wrong.join('\n'),
    ...(hints.size === 0 ? {} : { hint: [...hints].join('\n') }),
  })
}

const bad = (message: string, hint?: string): AllwriteError => new AllwriteError('configuration', message, { hint })

const single = (field: Field | undefined, what: string): string => {
  if (field === undefined) throw bad(`end-of-line before ${what} specification`)
  if (field.length > 1) throw bad(`multiple values specified for ${what}`)
  return field[0]?.text ?? ''
}

const parseLine = ({ line, fields }: HbaLine): HbaRule | undefined => {
  const connection = single(fields[0], 'connection type')
  if (connection.startsWith('include')) throw bad(`"${connection}" is not supported`, 'Write the rules into this file.')
  if (connection === 'hostgssenc')
    throw bad('hostgssenc record cannot match because GSSAPI is not supported', 'Remove the line.')
  const isHost = connection === 'host' || connection === 'hostssl' || connection === 'hostnossl'
  if (!isHost && connection !== 'hostnogssenc' && connection !== 'local')
    throw bad(`invalid connection type "${connection}"`)
  const databases = checkedNames(fields[1], 'database')
  const users = checkedNames(fields[2], 'role')
  if (connection === 'local') {
    single(fields[3], 'authentication method')
    return undefined
  }
  const address = single(fields[3], 'IP address')
  const { test, hostName, usedMask } = parseAddress(
    fields[3]?.[0] ?? { text: address, quoted: false },
    maskOf(fields[4]),
  )
  const rest = fields.slice(usedMask ? 5 : 4)
  const method = parseMethod(single(rest[0], 'authentication method'))
  if (method === 'cert' && connection !== 'hostssl')
    throw bad('cert authentication is only supported on hostssl connections')
  return {
    line,
    connection: isHost ? connection : 'host',
    databases,
    users,
    address: test,
    hostName,
    method,
    ...parseOptions(rest.slice(1).flat(), method, connection),
  }
}

const maskOf = (field: Field | undefined): string | undefined => (field?.length === 1 ? field[0]?.text : undefined)

const checkedNames = (field: Field | undefined, what: string): Field => {
  if (field === undefined) throw bad(`end-of-line before ${what} specification`)
  for (const { text, quoted } of field) {
    // Quoting turns a keyword into a plain name, but a quoted regular expression is still a regular expression.
    if (text.startsWith('/'))
      throw bad(
        `regular expression "${text}" is not supported`,
        'List each name, or use +role to match the members of a role.',
      )
    if (!quoted && text.startsWith('@') && text.length > 1) throw bad(`included file "${text}" is not supported`)
  }
  return field
}

const parseMethod = (text: string): HbaMethod => {
  const method = methods.find((one) => one === text)
  if (method !== undefined) return method
  const known = /^(trust|password|gss|sspi|ident|peer|pam|bsd|radius|oauth)$/.test(text)
  if (!known) throw bad(`invalid authentication method "${text}"`)
  throw bad(`authentication method "${text}" is not supported`, `Use one of ${methods.join(', ')}.`)
}

const parseOptions = (
  options: readonly Token[],
  method: HbaMethod,
  connection: string,
): Pick<HbaRule, 'clientCert' | 'ldap'> => {
  let clientCert: ClientCert = method === 'cert' ? 'verify-full' : 'no'
  const ldap: [name: string, value: string][] = []
  for (const { text } of options) {
    const at = text.indexOf('=')
    // The text may be the second half of a password that lacks quotes.
    const shown = ldap.at(-1)?.[0] === 'ldapbindpasswd' ? '(after ldapbindpasswd)' : undefined
    if (at < 0) throw bad(`authentication option not in name=value format: ${shown ?? text}`)
    const [name, value] = [text.slice(0, at), text.slice(at + 1)]
    if (name === 'clientcert') {
      if (connection !== 'hostssl') throw bad('clientcert can only be configured for "hostssl" rows')
      if (value !== 'verify-ca' && value !== 'verify-full') throw bad(`invalid value for clientcert: "${value}"`)
      if (method === 'cert' && value === 'verify-ca')
        throw bad('clientcert only accepts "verify-full" when using "cert" authentication')
      clientCert = value
    } else if (name === 'clientname') {
      if (connection !== 'hostssl') throw bad('clientname can only be configured for "hostssl" rows')
      if (value !== 'CN') throw bad(`clientname=${value} is not supported`, 'Use CN.')
    } else if (name === 'map') {
      if (method === 'cert')
        throw bad('user name maps are not supported', "Make the role's name the common name of its certificate.")
      throw bad(
        'authentication option "map" is only valid for authentication methods ident, peer, gssapi, sspi, cert, and oauth',
      )
    } else if (ldapOptionNames.has(name)) {
      if (method !== 'ldap') throw bad(`authentication option "${name}" is only valid for authentication methods ldap`)
      ldap.push([name, value])
    } else throw bad(`unrecognized authentication option name: ${shown ?? `"${name}"`}`)
  }
  return {
    clientCert: method === 'reject' ? 'no' : clientCert,
    ldap: method === 'ldap' ? parseLdapOptions(ldap) : undefined,
  }
}
