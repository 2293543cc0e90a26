/**
 * Classifies commands on user-defined event triggers. These commands fire no event trigger, so they replicate as
 * journaled statements.
 *
 * The triggers for an event fire in name order. The agent's triggers must fire last before a command and first after it
 * (catalog/sql/ddl/ddl.sql), so user trigger names must sort between the agent's.
 *
 * @module
 */
import type { ClassifiedStatement } from './contract.ts'
import type { ParsedStatement } from '../parser/parser.ts'
import { refuse, type Explanation } from './unsupported.ts'
import { list, names, text } from '../parser/tree.ts'

const agents = /^[!~]allwrite_|^allwrite_login$/

/** Returns the existing event triggers that the statement refers to, and the new name that it assigns, if any. */
const namesOf = ({ type, body }: ParsedStatement): { readonly about: readonly string[]; readonly given?: string } => {
  switch (type) {
    case 'CreateEventTrigStmt':
      return { about: [], given: text(body['trigname']) ?? '' }
    case 'AlterEventTrigStmt':
      return { about: [text(body['trigname']) ?? ''] }
    case 'RenameStmt':
      return { about: nameOf(body['object']), given: text(body['newname']) ?? '' }
    case 'DropStmt':
      return { about: list(body['objects']).flatMap(nameOf) }
    default:
      return { about: nameOf(body['object']) }
  }
}

const nameOf = (object: unknown): readonly string[] => names([object])

/** Classifies an event trigger command. Returns undefined for any other statement. */
export const classifyEventTrigger = (piece: ParsedStatement, tag: string): ClassifiedStatement | undefined => {
  const { type, body, source, offset } = piece
  const object = body['removeType'] ?? body['renameType'] ?? body['objectType'] ?? body['objtype']
  if (type !== 'CreateEventTrigStmt' && type !== 'AlterEventTrigStmt' && object !== 'OBJECT_EVENT_TRIGGER')
    return undefined
  const no = (feature: string, explanation: Explanation): ClassifiedStatement =>
    refuse(source, tag, offset, feature, explanation)
  const { about, given } = namesOf(piece)
  if (type === 'CreateEventTrigStmt' && names(body['funcname']).includes('allwrite'))
    return no('an event trigger that uses an Allwrite function', { hint: 'Use your own trigger function.' })
  if ([...about, given ?? ''].some((name) => agents.test(name)))
    return no('changing an Allwrite event trigger', {
      detail: 'The trigger captures schema changes.',
      hint: 'Leave the trigger unchanged.',
    })
  if (given !== undefined && !/^[A-Za-z0-9_]/.test(given))
    return no('an event trigger of this name', {
      detail: 'Event triggers fire in name order, and the Allwrite triggers must fire first and last.',
      hint: 'Start the name with an ASCII letter, a digit or an underscore.',
    })
  if (text(body['eventname'])?.toLowerCase() === 'login')
    return no('CREATE EVENT TRIGGER … ON login', {
      detail: 'The agent logs in on behalf of its clients and could be locked out.',
      hint: 'Use ALTER ROLE … SET to configure a role’s sessions.',
    })
  const enabled = body['tgenabled']
  if (type === 'AlterEventTrigStmt' && enabled !== 'O' && enabled !== 'D')
    return no('ENABLE ALWAYS or REPLICA of an event trigger', {
      detail: 'The trigger would fire again when other nodes apply the command.',
      hint: 'Use ENABLE.',
    })
  return { kind: 'journaled', text: source, tag, offset }
}
