/**
 * Classifies a statement whose parse would take too long, by assuming the worst case.
 *
 * @module
 */
import { reachOfUnparsed } from './code/reach.ts'
import type { CatalogFacts, WriteStatement } from './contract.ts'

/** The number of characters beyond which the parser is avoided if possible. It takes at least 10 ms per 100 kB. */
export const parsedQueryMax = 64 * 1024

/** What the statement's syntax alone determines. */
type Syntax = Pick<WriteStatement, 'text' | 'tag' | 'offset' | 'returnsRows'> &
  Partial<Pick<WriteStatement, 'clientEncoding' | 'ddl' | 'copyOut' | 'createsTemp' | 'holdCursor' | 'truncateRestart'>>

/** Returns a classification that holds whatever the names in the statement refer to. */
export const worstCaseOf = (syntax: Syntax, facts: CatalogFacts, catalogState: number): WriteStatement => ({
  kind: 'write',
  text: syntax.text,
  tag: syntax.tag,
  offset: syntax.offset,
  ...(syntax.clientEncoding !== undefined && { clientEncoding: syntax.clientEncoding }),
  returnsRows: syntax.returnsRows,
  ddl: syntax.ddl ?? false,
  copyOut: syntax.copyOut ?? false,
  createsTemp: syntax.createsTemp ?? false,
  holdCursor: syntax.holdCursor ?? false,
  truncateRestart: syntax.truncateRestart ?? false,
  ...reachOfUnparsed(syntax.text, facts),
  retryable: false,
  opaque: true,
  mayLock: true,
  locksOnly: false,
  catalogState,
})
