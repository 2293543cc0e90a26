/**
 * Parses the options of an `ldap` rule (PostgreSQL manual, "LDAP Authentication"; hba.c, parse_hba_auth_opt).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'

/** How to find the distinguished name of a role. In the filter, `$username` stands for the role's name. */
export type LdapMode =
  | { readonly kind: 'simple'; readonly prefix: string; readonly suffix: string }
  | {
      readonly kind: 'search'
      readonly baseDn: string
      readonly scope: 'base' | 'one' | 'sub'
      readonly filter: string
      readonly bindDn: string
      readonly bindPassword: string
    }

export interface LdapOptions {
  /** The servers, in the order in which they are tried, such as `ldaps://host:636`. */
  readonly urls: readonly string[]
  readonly startTls: boolean
  readonly mode: LdapMode
}

const searchNames = ['ldapbasedn', 'ldapbinddn', 'ldapbindpasswd', 'ldapsearchattribute', 'ldapsearchfilter']

export const ldapOptionNames: ReadonlySet<string> = new Set([
  ...searchNames,
  ...'ldapurl ldapserver ldapport ldapscheme ldaptls ldapprefix ldapsuffix'.split(' '),
])

type Option = readonly [name: string, value: string]

const bad = (message: string, hint?: string): AllwriteError => new AllwriteError('configuration', message, { hint })

/** As in PostgreSQL, a later option overrides an earlier one. @throws AllwriteError configuration */
export function parseLdapOptions(options: readonly Option[]): LdapOptions {
  const values = new Map(options.flatMap((option) => (option[0] === 'ldapurl' ? optionsOfUrl(option[1]) : [option])))
  return { urls: urlsOf(values), startTls: values.get('ldaptls') === '1', mode: modeOf(values) }
}

/** Parses `ldap[s]://host[:port]/basedn[?[attribute][?[scope][?[filter]]]]` (RFC 4516). */
function optionsOfUrl(text: string): Option[] {
  const match = /^(\w+):\/\/(\[[^\]]+\]|[^:/?]*)(?::(\d+))?(?:\/(.*))?$/.exec(text)
  const invalid = bad(`could not parse LDAP URL "${text}"`)
  if (match === null) throw invalid
  const [, scheme = '', host = '', port = '', path = ''] = match
  let parts: string[]
  try {
    parts = path.split('?').map(decodeURIComponent)
  } catch {
    throw invalid
  }
  const [baseDn = '', attributes = '', scope = '', filter = ''] = parts
  const all: Option[] = [
    ['ldapscheme', scheme.toLowerCase()],
    ['ldapserver', host],
    ['ldapport', port],
    ['ldapbasedn', baseDn],
    ['ldapsearchattribute', attributes.split(',')[0] ?? ''],
    ['scope', scope.toLowerCase() || 'base'],
    ['ldapsearchfilter', filter],
  ]
  return all.filter(([, value]) => value !== '')
}

function urlsOf(values: ReadonlyMap<string, string>): string[] {
  const scheme = values.get('ldapscheme') ?? 'ldap'
  if (scheme !== 'ldap' && scheme !== 'ldaps') throw bad(`invalid ldapscheme value: "${scheme}"`)
  if (scheme === 'ldaps' && values.get('ldaptls') === '1') throw bad('cannot use ldaptls=1 together with ldaps')
  const port = values.get('ldapport') ?? (scheme === 'ldaps' ? '636' : '389')
  if (!/^[1-9]\d*$/.test(port) || Number(port) > 65_535) throw bad(`invalid LDAP port number: "${port}"`)
  const hosts = values.get('ldapserver')?.match(/\S+/g)
  if (!hosts)
    throw bad(
      'authentication method "ldap" requires argument "ldapserver" to be set',
      'LDAP servers are not discovered through DNS SRV records.',
    )
  return hosts.map((host) => {
    const url = `${scheme}://${host}:${port}`
    if (/[/?#@]/.test(host) || !URL.canParse(url)) throw bad(`invalid LDAP server name: "${host}"`)
    return url
  })
}

function modeOf(values: ReadonlyMap<string, string>): LdapMode {
  const text = (name: string): string => values.get(name) ?? ''
  if (values.has('ldapprefix') || values.has('ldapsuffix')) {
    if (searchNames.some((name) => values.has(name)))
      throw bad('cannot mix options for simple bind and search+bind modes')
    return { kind: 'simple', prefix: text('ldapprefix'), suffix: text('ldapsuffix') }
  }
  if (!values.has('ldapbasedn'))
    throw bad('authentication method "ldap" requires argument "ldapbasedn", "ldapprefix", or "ldapsuffix" to be set')
  if (values.has('ldapsearchattribute') && values.has('ldapsearchfilter'))
    throw bad('cannot use ldapsearchattribute together with ldapsearchfilter')
  const scope = values.get('scope') ?? 'sub'
  if (scope !== 'base' && scope !== 'one' && scope !== 'sub') throw bad(`invalid LDAP scope: "${scope}"`)
  return {
    kind: 'search',
    baseDn: text('ldapbasedn'),
    scope,
    filter: values.get('ldapsearchfilter') ?? `(${values.get('ldapsearchattribute') ?? 'uid'}=$username)`,
    bindDn: text('ldapbinddn'),
    bindPassword: text('ldapbindpasswd'),
  }
}
