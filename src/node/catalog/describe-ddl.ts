/**
 * Describes a journaled command from its parse tree: with which transactions it conflicts, what a node must reload after
 * it, and which names it uses (ADR 8). Comments, letter case and quoting therefore cannot change the result.
 *
 * @module
 */
import { LRUCache } from 'lru-cache'
import type { Statement } from '../../core/writeset.ts'
import { some, type ParsedStatement } from '../parser/parser.ts'
import { list, text } from '../parser/tree.ts'
import { scopesOf, widestScopes, type DdlScopes } from './ddl-scopes.ts'
import { mentionedNames, type MentionedNames } from './mentioned-names.ts'
import { nameOfNode, parseCommand, renameOf, type ObjectName, type Rename } from './renames.ts'

/** The names in a command. The server reports the other objects that it changes. */
export interface DdlNames extends MentionedNames {
  /** The roles that it refers to. */
  readonly roles: readonly string[]
  /** The role that it creates. */
  readonly newRole: string | undefined
  /** The objects whose privileges it changes. */
  readonly granted: readonly ObjectName[]
  readonly rename: Rename | undefined
}

export interface DdlDescription extends DdlScopes {
  /** Walks the whole tree. Only the origin node needs the result. */
  readonly names: () => DdlNames
}

const unknownCommand: DdlDescription = {
  ...widestScopes,
  names: () => ({ mentioned: [], hasEscapes: false, roles: [], newRole: undefined, granted: [], rename: undefined }),
}

function namesOf(command: ParsedStatement): DdlNames {
  const { type, body, node } = command
  const roles: string[] = []
  some(node, ({ rolename }) => {
    if (typeof rolename === 'string') roles.push(rolename)
    return false
  })
  return {
    ...mentionedNames(node),
    roles,
    newRole: type === 'CreateRoleStmt' ? text(body['role']) : undefined,
    granted: type === 'GrantStmt' ? list(body['objects']).map(nameOfNode) : [],
    rename: renameOf(command),
  }
}

/** Describes one command. An unknown type of command gets the widest scopes. */
export const describeDdl = (command: ParsedStatement): DdlDescription => ({
  ...scopesOf(command),
  names: () => namesOf(command),
})

/**
 * Keeps the trees of the latest commands, because a node examines each command when it is captured or applied, and
 * again when it commits. The second step reads only inline records, which have at most half as many characters.
 */
const parsed = new LRUCache<string, { readonly command: ParsedStatement | undefined }>({
  max: 512,
  maxSize: 512 * 1024,
  sizeCalculation: (_, source) => source.length + 1,
})

/** Returns the parse tree of a journaled SQL string, or undefined if it is not exactly one command. */
export function parseJournaled(source: string): ParsedStatement | undefined {
  const entry = parsed.get(source) ?? { command: parseCommand(source) }
  parsed.set(source, entry)
  return entry.command
}

/** Predicts whether DDL fails or behaves differently while an index is still being built. */
export const mayNeedValidIndex = (sql: string): boolean => /attach\s+partition|cluster\s+on|using\s+index/i.test(sql)

/** Returns the parse tree of a journaled statement, unless the agent may read it differently than the server. */
export function commandOf({ text: source, settings }: Statement): ParsedStatement | undefined {
  const isAmbiguous = settings['standard_conforming_strings'] === 'off' && source.includes('\\')
  return isAmbiguous ? undefined : parseJournaled(source)
}

/** Describes a journaled statement. Without a parse tree, it gets the widest scopes. */
export function describeStatement(statement: Statement): DdlDescription {
  const command = commandOf(statement)
  return command === undefined ? unknownCommand : describeDdl(command)
}
