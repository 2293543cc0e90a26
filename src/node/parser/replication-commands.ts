/**
 * Parses the commands of a replication connection and decides which of them a client may run (PostgreSQL manual,
 * "Streaming Replication Protocol"; the grammar is in repl_gram.y and repl_scanner.l).
 *
 * A forwarded command is rebuilt from the parsed tokens, so the server cannot interpret it differently. As in
 * PostgreSQL, a string that does not start with a replication command is SQL, which is not checked here.
 *
 * All physical replication is rejected, because a copy of the node's files would also copy its agent's identity.
 * Commands that name the agent's own slots or publication are rejected too.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { quoteIdentifier, quoteString } from '../../core/quote.ts'

/** An option without a value has the empty string. */
export type CommandOptions = ReadonlyMap<string, string>

export type ReplicationRequest =
  | { readonly verb: 'identify' }
  | {
      readonly verb: 'create'
      readonly slot: string
      readonly plugin: string
      readonly isTemporary: boolean
      readonly options: CommandOptions
    }
  | { readonly verb: 'start'; readonly slot: string; readonly lsn: string; readonly options: CommandOptions }
  | { readonly verb: 'drop'; readonly slot: string; readonly waits: boolean }
  | { readonly verb: 'alter' | 'read'; readonly slot: string }

export type ReplicationCommand =
  | { readonly kind: 'sql' }
  | { readonly kind: 'refused'; readonly error: AllwriteError }
  | {
      readonly kind: 'command'
      /** The command to send to the server. */
      readonly text: string
      readonly request?: ReplicationRequest
    }

interface Token {
  /** `word` is an unquoted name or keyword, and `name` is a quoted identifier. */
  readonly kind: 'word' | 'name' | 'string' | 'lsn' | 'number' | 'punctuation'
  /** The token's text without quotes. A word is in lower case. */
  readonly text: string
}

/** The start of the names of the server's slots that serve the cluster slots (features/slots). */
export const slotCopyPrefix = 'allwrite_copy_'

/** Whether a slot name is reserved for the agent, which also has one slot per database (database/database-sessions.ts). */
export const isReservedSlot = (name: string): boolean =>
  /^allwrite(_\d+)?$/.test(name) || name.startsWith(slotCopyPrefix)

const agentPublication = 'allwrite'

const tokenPattern =
  /\s*(?:([0-9A-Fa-f]{1,8}\/[0-9A-Fa-f]{1,8})|([A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*)|"((?:[^"]|"")*)"|'((?:[^']|'')*)'|(\d+)|([(),.;]))/y

/** Splits a command into tokens. Returns undefined if the replication scanner would not accept it. */
const tokensOf = (text: string): readonly Token[] | undefined => {
  const found: Token[] = []
  const source = text.trim()
  tokenPattern.lastIndex = 0
  while (tokenPattern.lastIndex < source.length) {
    const [all, lsn, word, name, string, number, punctuation] = tokenPattern.exec(source) ?? []
    if (all === undefined) return undefined
    if (lsn !== undefined) found.push({ kind: 'lsn', text: lsn })
    else if (word !== undefined) found.push({ kind: 'word', text: word.toLowerCase() })
    else if (name !== undefined) found.push({ kind: 'name', text: name.replaceAll('""', '"') })
    else if (string !== undefined) found.push({ kind: 'string', text: string.replaceAll("''", "'") })
    else if (number !== undefined) found.push({ kind: 'number', text: number })
    else found.push({ kind: 'punctuation', text: punctuation ?? '' })
  }
  while (found.at(-1)?.text === ';' && found.at(-1)?.kind === 'punctuation') found.pop()
  return found
}

const refuse = (feature: string, explanation: { detail?: string; hint?: string }): ReplicationCommand => ({
  kind: 'refused',
  error: new AllwriteError('unsupported', `${feature} is not supported through a cluster node`, explanation),
})

const reserved = (what: string, name: string): ReplicationCommand => ({
  kind: 'refused',
  error: new AllwriteError('unsupported', `${what} "${name}" belongs to the cluster`, {
    sqlState: '42501',
    hint: 'Use a different name.',
  }),
})

/** The explanation in every rejection of physical replication. */
export const physicalReplicationRejection = {
  detail: "A physical copy of a node would duplicate its agent's identity, subscription and journal position.",
  hint: 'Use pg_dump for backups. To stream changes, use replication=database and a logical slot.',
} as const

const syntaxError: ReplicationCommand = {
  kind: 'refused',
  error: new AllwriteError('protocol', 'syntax error in a replication command', { sqlState: '42601' }),
}

/**
 * Parses and rebuilds `( name [value], … )`, where a value is a string, a number or a word. Returns undefined on a
 * syntax error.
 */
const optionsText = (
  tokens: readonly Token[],
): { readonly text: string; readonly values: ReadonlyMap<string, string> } | undefined => {
  if (tokens.length === 0) return { text: '', values: new Map() }
  if (tokens[0]?.text !== '(' || tokens.at(-1)?.text !== ')' || tokens.at(-1)?.kind !== 'punctuation') return undefined
  const values = new Map<string, string>()
  const written: string[] = []
  let rest = tokens.slice(1, -1)
  while (rest.length > 0) {
    const at = rest.findIndex(({ kind, text }) => kind === 'punctuation' && text === ',')
    const [name, value, ...more] = at < 0 ? rest : rest.slice(0, at)
    if (name === undefined || (name.kind !== 'word' && name.kind !== 'name') || more.length > 0) return undefined
    if (value?.kind === 'punctuation' || value?.kind === 'lsn') return undefined
    const shown =
      value === undefined
        ? ''
        : value.kind === 'number'
          ? value.text
          : value.kind === 'string'
            ? quoteString(value.text)
            : quoteIdentifier(value.text)
    written.push(`${quoteIdentifier(name.text)} ${shown}`.trimEnd())
    values.set(name.text, value?.text ?? '')
    rest = at < 0 ? [] : rest.slice(at + 1)
  }
  return { text: ` (${written.join(', ')})`, values }
}

/** Splits a list of names as PostgreSQL's SplitIdentifierString does. */
const namesIn = (list: string): readonly string[] =>
  Array.from(list.matchAll(/"((?:[^"]|"")*)"|([^",\s]+)/g), ([, quoted, bare]) =>
    quoted === undefined ? (bare ?? '').toLowerCase() : quoted.replaceAll('""', '"'),
  )

/** The legacy keywords that may follow CREATE_REPLICATION_SLOT … LOGICAL plugin. */
const legacyOptions: ReadonlyMap<string, readonly [name: string, value: string]> = new Map([
  ['export_snapshot', ['snapshot', 'export']],
  ['noexport_snapshot', ['snapshot', 'nothing']],
  ['use_snapshot', ['snapshot', 'use']],
  ['two_phase', ['two_phase', '']],
])

type Parser = (rest: readonly Token[]) => ReplicationCommand

const isName = (token: Token | undefined): token is Token => token?.kind === 'word' || token?.kind === 'name'

const createSlot: Parser = ([name, ...rest]) => {
  if (!isName(name)) return syntaxError
  const temporary = rest[0]?.kind === 'word' && rest[0].text === 'temporary'
  const [kind, plugin, ...options] = temporary ? rest.slice(1) : rest
  if (kind?.text === 'physical' && kind.kind === 'word')
    return refuse('a physical replication slot', physicalReplicationRejection)
  if (kind?.text !== 'logical' || kind.kind !== 'word' || !isName(plugin)) return syntaxError
  if (isReservedSlot(name.text)) return reserved('replication slot', name.text)
  const legacy = options.length > 0 && options.every((word) => word.kind === 'word' && legacyOptions.has(word.text))
  const behind = legacy
    ? {
        text: ` ${options.map(({ text }) => text.toUpperCase()).join(' ')}`,
        values: new Map(options.map(({ text }) => legacyOptions.get(text)!)),
      }
    : optionsText(options)
  if (behind === undefined) return syntaxError
  return {
    kind: 'command',
    text: `CREATE_REPLICATION_SLOT ${quoteIdentifier(name.text)}${temporary ? ' TEMPORARY' : ''} LOGICAL ${quoteIdentifier(plugin.text)}${behind.text}`,
    request: { verb: 'create', slot: name.text, plugin: plugin.text, isTemporary: temporary, options: behind.values },
  }
}

const start: Parser = ([word, name, kind, at, ...rest]) => {
  const logical = word?.kind === 'word' && word.text === 'slot' && kind?.kind === 'word' && kind.text === 'logical'
  if (!logical) return refuse('physical replication', physicalReplicationRejection)
  const options = optionsText(rest)
  if (!isName(name) || at?.kind !== 'lsn' || options === undefined) return syntaxError
  if (isReservedSlot(name.text)) return reserved('replication slot', name.text)
  if (namesIn(options.values.get('publication_names') ?? '').includes(agentPublication))
    return reserved('publication', agentPublication)
  return {
    kind: 'command',
    text: `START_REPLICATION SLOT ${quoteIdentifier(name.text)} LOGICAL ${at.text}${options.text}`,
    request: { verb: 'start', slot: name.text, lsn: at.text, options: options.values },
  }
}

/** Returns a parser for a command on an existing slot. */
const aboutSlot =
  (verb: 'read' | 'drop' | 'alter', behind: (rest: readonly Token[]) => string | undefined): Parser =>
  ([name, ...rest]) => {
    const text = behind(rest)
    if (!isName(name) || text === undefined) return syntaxError
    if (isReservedSlot(name.text)) return reserved('replication slot', name.text)
    return {
      kind: 'command',
      text: `${verb.toUpperCase()}_REPLICATION_SLOT ${quoteIdentifier(name.text)}${text}`,
      request: verb === 'drop' ? { verb, slot: name.text, waits: text !== '' } : { verb, slot: name.text },
    }
  }

const nothing = (rest: readonly Token[]): string | undefined => (rest.length === 0 ? '' : undefined)

const parsers: Readonly<Record<string, Parser>> = {
  identify_system: (rest) =>
    rest.length === 0 ? { kind: 'command', text: 'IDENTIFY_SYSTEM', request: { verb: 'identify' } } : syntaxError,
  timeline_history: ([id, ...rest]) =>
    id?.kind === 'number' && rest.length === 0 ? { kind: 'command', text: `TIMELINE_HISTORY ${id.text}` } : syntaxError,
  show: (rest) => {
    const wrong = rest.some((token, i) => (i % 2 === 0 ? !isName(token) : token.text !== '.'))
    if (wrong || rest.length % 2 === 0) return syntaxError
    return {
      kind: 'command',
      text: `SHOW ${rest.map((token) => (isName(token) ? quoteIdentifier(token.text) : '.')).join('')}`,
    }
  },
  create_replication_slot: createSlot,
  start_replication: start,
  read_replication_slot: aboutSlot('read', nothing),
  drop_replication_slot: aboutSlot('drop', ([wait, ...rest]) =>
    wait === undefined ? '' : wait.kind === 'word' && wait.text === 'wait' && rest.length === 0 ? ' WAIT' : undefined,
  ),
  alter_replication_slot: aboutSlot('alter', (rest) => optionsText(rest)?.text),
  base_backup: () => refuse('BASE_BACKUP', physicalReplicationRejection),
  upload_manifest: () => refuse('UPLOAD_MANIFEST', physicalReplicationRejection),
}

/** Classifies the text of a Query message as SQL, an allowed command or a rejected one. */
export const parseReplicationCommand = (text: string): ReplicationCommand => {
  const first = /^\s*([A-Za-z_]+)/.exec(text)?.[1]?.toLowerCase()
  const parser = first === undefined || !Object.hasOwn(parsers, first) ? undefined : parsers[first]
  if (parser === undefined) return { kind: 'sql' }
  const tokens = tokensOf(text)
  return tokens === undefined ? syntaxError : parser(tokens.slice(1))
}
