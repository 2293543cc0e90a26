/**
 * Classifies commands on user subscriptions, and splits each into a statement for every node's catalog and work for the
 * agents (ADR 41). The subscription in the catalog is never enabled and never connects, so PostgreSQL's own worker does
 * not run. The statement for the server is therefore rebuilt from the parsed command.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral } from '../../../core/quote.ts'
import {
  booleanWord,
  constant,
  list,
  names,
  refuse,
  text,
  tree,
  type ClassifiedStatement,
  type ParsedStatement,
  type SubscriptionRequest,
  type Tree,
} from '../../feature-api.ts'

/** The name of the subscription through which the agent applies other nodes' changes. */
const agents = 'allwrite'

class Refusal extends Error {
  readonly sqlState: string
  readonly detail: string | undefined
  readonly hint: string | undefined
  constructor(message: string, sqlState: string, more: { readonly detail?: string; readonly hint?: string } = {}) {
    super(message)
    this.sqlState = sqlState
    this.detail = more.detail
    this.hint = more.hint
  }
}

/** Options by name. An option without a value maps to undefined. */
type Options = Map<string, string | undefined>

/**
 * Returns an option's value. The grammar parses an unquoted word as a type name (def_arg).
 * @throws Refusal if the argument is not a valid option value
 */
const valueOf = (argument: unknown): string => {
  const word = names(tree(tree(argument)['TypeName'])['names']).join('.')
  const value = word === '' ? constant(argument) : word
  if (value === undefined) throw new Refusal('invalid value of a subscription parameter', '42601')
  return value
}

const optionsOf = (items: unknown): Options => {
  const found: Options = new Map()
  for (const item of list(items)) {
    const option = tree(tree(item)['DefElem'])
    const name = text(option['defname'])?.toLowerCase() ?? ''
    if (found.has(name)) throw new Refusal('conflicting or redundant options', '42601')
    found.set(name, option['arg'] === undefined ? undefined : valueOf(option['arg']))
  }
  return found
}

/** Removes a Boolean option and returns its value, or undefined if it is absent. */
const takeSwitch = (options: Options, name: string): boolean | undefined => {
  if (!options.has(name)) return undefined
  const value = options.get(name)
  options.delete(name)
  const on = value === undefined ? true : booleanWord(value)
  if (on === undefined) throw new Refusal(`${name} requires a Boolean value`, '42601')
  return on
}

/**
 * Rejects `two_phase` and `failover`, which the agents do not support. Both concern state that the publisher prepares
 * or keeps beyond a commit.
 */
const checkUnsupported = (options: Options): void => {
  for (const name of ['two_phase', 'failover']) {
    const value = options.get(name)
    if (!options.has(name) || (value !== undefined && booleanWord(value) === false)) continue
    throw new Refusal(`a subscription with ${name} is not supported`, '0A000', {
      detail:
        name === 'two_phase'
          ? 'A cluster does not support prepared transactions, because they would be committed by name on only one node.'
          : 'The agent does not request slots that are synchronized to standbys.',
      hint: `Leave ${name} out.`,
    })
  }
}

const withText = (options: Options): string =>
  [...options]
    .map(([name, value]) =>
      value === undefined ? quoteIdentifier(name) : `${quoteIdentifier(name)} = ${quoteLiteral(value)}`,
    )
    .join(', ')

type Wanted = Omit<SubscriptionRequest, 'kind' | 'name'>

const nothing = {
  statement: '',
  tables: 'none',
  copyData: true,
  createsSlot: false,
} as const satisfies Omit<Wanted, 'command'>

const create = (name: string, body: Tree): Wanted => {
  const options = optionsOf(body['options'])
  checkUnsupported(options)
  const connect = takeSwitch(options, 'connect') ?? true
  const given = {
    enabled: takeSwitch(options, 'enabled'),
    create_slot: takeSwitch(options, 'create_slot'),
    copy_data: takeSwitch(options, 'copy_data'),
  }
  for (const [option, value] of Object.entries(given))
    if (!connect && value === true)
      throw new Refusal(`connect = false and ${option} = true are mutually exclusive options`, '42601')
  const withoutSlot = options.get('slot_name') === 'none'
  const enabled = given.enabled ?? connect
  const createsSlot = given.create_slot ?? connect
  for (const [option, value, written] of [
    ['enabled', enabled, given.enabled],
    ['create_slot', createsSlot, given.create_slot],
  ] as const) {
    if (!withoutSlot || !value) continue
    const wrong =
      written === undefined
        ? `subscription with slot_name = NONE must also set ${option} = false`
        : `slot_name = NONE and ${option} = true are mutually exclusive options`
    throw new Refusal(wrong, '42601')
  }
  if (!options.has('slot_name')) options.set('slot_name', name)
  const publications = names(body['publication']).map(quoteIdentifier).join(', ')
  const more = withText(options)
  return {
    command: 'create',
    statement: `CREATE SUBSCRIPTION ${quoteIdentifier(name)} CONNECTION ${quoteLiteral(text(body['conninfo']) ?? '')} PUBLICATION ${publications} WITH (connect = false, ${more})`,
    tables: connect ? 'all' : 'none',
    copyData: given.copy_data ?? true,
    createsSlot,
    enabled,
  }
}

const publicationWords: Readonly<Record<string, string>> = {
  ALTER_SUBSCRIPTION_SET_PUBLICATION: 'SET',
  ALTER_SUBSCRIPTION_ADD_PUBLICATION: 'ADD',
  ALTER_SUBSCRIPTION_DROP_PUBLICATION: 'DROP',
}

const setOptions = (alter: string, options: Options): Wanted => {
  checkUnsupported(options)
  // Do not pass these on. The subscription in the catalog is disabled, so PostgreSQL would allow setting them.
  for (const name of ['two_phase', 'failover']) options.delete(name)
  if (options.size === 0) return { ...nothing, command: 'alter' }
  return {
    ...nothing,
    command: 'alter',
    statement: `${alter} SET (${withText(options)})`,
    ...(options.get('slot_name') === 'none' ? { needsDisabled: 'slot_name = NONE' } : {}),
  }
}

const skipped = (options: Options): Wanted => {
  const at = options.get('lsn')
  if (options.size !== 1 || at === undefined) throw new Refusal('unrecognized subscription parameter', '42601')
  const none = at.toLowerCase() === 'none'
  if (!none && !/^[0-9A-Fa-f]{1,8}\/[0-9A-Fa-f]{1,8}$/.test(at))
    throw new Refusal(`invalid input syntax for type pg_lsn: "${at}"`, '22P02')
  if (/^0+\/0+$/.test(at)) throw new Refusal(`invalid WAL location (LSN): ${at}`, '22023')
  return { ...nothing, command: 'skip', ...(none ? {} : { skipTo: at }) }
}

const alter = (name: string, body: Tree): Wanted => {
  const statement = `ALTER SUBSCRIPTION ${quoteIdentifier(name)}`
  const options = optionsOf(body['options'])
  const kind = text(body['kind']) ?? 'ALTER_SUBSCRIPTION_OPTIONS'
  switch (kind) {
    case 'ALTER_SUBSCRIPTION_CONNECTION':
      return {
        ...nothing,
        command: 'alter',
        statement: `${statement} CONNECTION ${quoteLiteral(text(body['conninfo']) ?? '')}`,
      }
    case 'ALTER_SUBSCRIPTION_ENABLED':
      return { ...nothing, command: booleanWord(options.get('enabled') ?? 'false') === true ? 'enable' : 'disable' }
    case 'ALTER_SUBSCRIPTION_SKIP':
      return skipped(options)
    case 'ALTER_SUBSCRIPTION_REFRESH':
      return {
        ...nothing,
        command: 'alter',
        tables: 'refresh',
        copyData: takeSwitch(options, 'copy_data') ?? true,
        needsEnabled: 'ALTER SUBSCRIPTION ... REFRESH',
      }
    case 'ALTER_SUBSCRIPTION_SET_PUBLICATION':
    case 'ALTER_SUBSCRIPTION_ADD_PUBLICATION':
    case 'ALTER_SUBSCRIPTION_DROP_PUBLICATION': {
      const refresh = takeSwitch(options, 'refresh') ?? true
      const copyData = takeSwitch(options, 'copy_data') ?? true
      if (options.size > 0)
        throw new Refusal(`unrecognized subscription parameter: "${[...options.keys()].join()}"`, '42601')
      const publications = names(body['publication']).map(quoteIdentifier).join(', ')
      return {
        ...nothing,
        command: 'alter',
        statement: `${statement} ${publicationWords[kind]} PUBLICATION ${publications} WITH (refresh = false)`,
        tables: refresh ? 'refresh' : 'none',
        copyData,
        ...(refresh ? { needsEnabled: 'ALTER SUBSCRIPTION with refresh' } : {}),
      }
    }
    case 'ALTER_SUBSCRIPTION_OPTIONS':
      return setOptions(statement, options)
    default:
      throw new Refusal('this ALTER SUBSCRIPTION is not supported', '0A000')
  }
}

const wantedOf = ({ type, body, source }: ParsedStatement, name: string): Wanted => {
  switch (type) {
    case 'CreateSubscriptionStmt':
      return create(name, body)
    case 'AlterSubscriptionStmt':
      return alter(name, body)
    case 'DropSubscriptionStmt': {
      const named = quoteIdentifier(name)
      // Without a slot name, the server does not connect to the publisher. The agent drops the slot instead.
      return {
        ...nothing,
        command: 'drop',
        statement: `ALTER SUBSCRIPTION ${named} SET (slot_name = NONE); DROP SUBSCRIPTION ${named}`,
        missingOk: body['missing_ok'] === true,
      }
    }
    case 'RenameStmt':
      return { ...nothing, command: 'alter', statement: source, newName: text(body['newname']) ?? '' }
    default:
      return { ...nothing, command: 'alter', statement: source }
  }
}

const nameOf = ({ body }: ParsedStatement): string => text(body['subname']) ?? names([body['object']])[0] ?? ''

/** Classifies a subscription command. Returns undefined for any other statement. */
export const classifySubscription = (piece: ParsedStatement, tag: string): ClassifiedStatement | undefined => {
  const { type, body, source, offset } = piece
  const object = body['renameType'] ?? body['objectType']
  const isAbout =
    type === 'CreateSubscriptionStmt' ||
    type === 'AlterSubscriptionStmt' ||
    type === 'DropSubscriptionStmt' ||
    ((type === 'RenameStmt' || type === 'AlterOwnerStmt') && object === 'OBJECT_SUBSCRIPTION')
  if (!isAbout) return undefined
  const name = nameOf(piece)
  if (name === agents || body['newname'] === agents)
    return refuse(source, tag, offset, 'changing the agent’s subscription', {
      detail: 'The agent uses this subscription to apply commits from other nodes.',
      hint: 'Use another name.',
    })
  try {
    const request: SubscriptionRequest = { kind: 'subscription', name, ...wantedOf(piece, name) }
    return { kind: 'concurrently', text: source, tag, offset, request }
  } catch (error) {
    if (!(error instanceof Refusal)) throw error
    const { message, sqlState, detail, hint } = error
    const more = { ...(detail === undefined ? {} : { detail }), ...(hint === undefined ? {} : { hint }) }
    return { kind: 'refused', text: source, tag, offset, message, sqlState, ...more }
  }
}
