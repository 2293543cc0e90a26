/**
 * Rejects statements that a cluster cannot yet run safely. Such a statement never runs silently on one node only.
 *
 * @module
 */
import type { RejectedStatement } from './contract.ts'
import { optionOn, text, tree } from '../parser/tree.ts'
import type { Tree } from '../parser/tree.ts'

export interface Explanation {
  readonly detail?: string
  readonly hint: string
}

/** Builds a rejection in PostgreSQL's style: `<feature> is not supported`. */
export function refuse(
  source: string,
  tag: string,
  offset: number,
  feature: string,
  explanation: Explanation,
): RejectedStatement {
  return {
    kind: 'refused',
    text: source,
    tag,
    offset,
    message: `${feature} is not supported`,
    sqlState: '0A000',
    ...explanation,
  }
}

const noTablespaces = { detail: 'It would change this node only.', hint: 'Use the default tablespace.' }

/** Node types that are always rejected. */
const refusedNodes: Readonly<Record<string, readonly [feature: string, explanation: Explanation]>> = {
  CreateTableSpaceStmt: ['CREATE TABLESPACE', noTablespaces],
  DropTableSpaceStmt: ['DROP TABLESPACE', noTablespaces],
  AlterTableSpaceOptionsStmt: ['ALTER TABLESPACE', noTablespaces],
  AlterTableMoveAllStmt: ['ALTER … ALL IN TABLESPACE', noTablespaces],
}

/** Object types whose DROP, RENAME, OWNER TO and ALTER are refused, with their SQL name. */
const refusedObjects: Readonly<Record<string, string>> = {
  OBJECT_TABLESPACE: 'TABLESPACE',
}

/** Returns the rejection for a parse node, or undefined if it may run. Does not check queries nested in the node. */
export function refusal(
  type: string,
  body: Tree,
  source: string,
  tag: string,
  offset: number,
): RejectedStatement | undefined {
  const always = refusedNodes[type]
  if (always !== undefined) return refuse(source, tag, offset, always[0], always[1])
  const no = (feature: string, explanation: Explanation = noTablespaces): RejectedStatement =>
    refuse(source, tag, offset, feature, explanation)
  switch (type) {
    case 'DropStmt': {
      const object = refusedObjects[text(body['removeType']) ?? '']
      return object === undefined ? undefined : no(`DROP ${object}`)
    }
    case 'RenameStmt':
    case 'AlterOwnerStmt':
    case 'AlterObjectSchemaStmt':
    case 'AlterObjectDependsStmt': {
      const object = refusedObjects[text(body['renameType'] ?? body['objectType']) ?? '']
      return object === undefined ? undefined : no(`ALTER ${object}`)
    }
    case 'GrantStmt': {
      const object = text(body['objtype'])
      if (object === 'OBJECT_TABLESPACE') return no(`GRANT or REVOKE on ${refusedObjects[object] ?? object}`)
      return undefined
    }
    case 'SecLabelStmt':
    case 'CommentStmt': {
      const object = text(body['objtype'])
      if (object === 'OBJECT_TABLESPACE' || object === 'OBJECT_SUBSCRIPTION')
        return no(
          `${type === 'CommentStmt' ? 'COMMENT' : 'SECURITY LABEL'} ON ${refusedObjects[object] ?? 'SUBSCRIPTION'}`,
          { detail: noTablespaces.detail, hint: 'Omit this command.' },
        )
      return undefined
    }
    case 'ExplainStmt':
      // A table created under EXPLAIN ANALYZE fires no event trigger.
      return optionOn(body['options'], 'analyze')
        ? refusedExplain(tree(tree(body['query'])['CreateTableAsStmt']), no)
        : undefined
    case 'AlterTableStmt':
      return refusedAlterTable(body, no)
    case 'AlterSeqStmt':
    case 'AlterExtensionStmt':
    default:
      return undefined
  }
}

function refusedExplain(
  made: Tree,
  no: (feature: string, explanation?: Explanation) => RejectedStatement,
): RejectedStatement | undefined {
  const target = tree(tree(made['into'])['rel'])
  // A temporary table is private to this session.
  if (made['into'] === undefined || target['relpersistence'] === 't' || target['schemaname'] === 'pg_temp')
    return undefined
  const what = made['objtype'] === 'OBJECT_MATVIEW' ? 'CREATE MATERIALIZED VIEW' : 'CREATE TABLE AS'
  return no(`EXPLAIN ANALYZE of ${what}`, { hint: 'Create it without EXPLAIN, or explain its query alone.' })
}

function refusedAlterTable(
  body: Tree,
  no: (feature: string, explanation?: Explanation) => RejectedStatement,
): RejectedStatement | undefined {
  const object = refusedObjects[text(body['objtype']) ?? '']
  return object === undefined ? undefined : no(`ALTER ${object}`)
}
