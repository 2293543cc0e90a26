/**
 * Reads a VACUUM or ANALYZE statement.
 *
 * @module
 */
import {
  booleanWord,
  constant,
  list,
  optionOn,
  parse,
  text,
  tree,
  type ClassifiedStatement,
} from '../../feature-api.ts'

export interface MaintenanceStatement {
  /** The unqualified names of its tables, or undefined if it covers the whole database. */
  readonly names: readonly string[] | undefined
  readonly analyzes: boolean
  /** The options that other nodes repeat, or undefined if the statement does not vacuum. */
  readonly vacuum: Readonly<Record<string, boolean>> | undefined
}

/** The options that determine the result. The others concern only output, waiting and resources. */
const repeatedOptions = /^(?:full|freeze|disable_page_skipping|index_cleanup|truncate|process_main|process_toast)$/

export const isVacuumOrAnalyze = (statement: ClassifiedStatement | undefined): statement is ClassifiedStatement =>
  statement?.kind === 'local' && (statement.tag === 'VACUUM' || statement.tag === 'ANALYZE')

export const readMaintenanceStatement = (sql: string): MaintenanceStatement => {
  const parsed = parse(sql)
  const body = (parsed.kind === 'statements' ? parsed.pieces[0]?.body : undefined) ?? {}
  const options: Record<string, boolean> = {}
  for (const item of list(body['options'])) {
    const { defname, arg } = tree(tree(item)['DefElem'])
    const name = text(defname) ?? ''
    // INDEX_CLEANUP AUTO is not a Boolean, and is the default.
    const value = arg === undefined ? true : booleanWord(constant(arg) ?? '')
    if (repeatedOptions.test(name) && value !== undefined) options[name] = value
  }
  const names = list(body['rels']).map(
    (item) => text(tree(tree(tree(item)['VacuumRelation'])['relation'])['relname']) ?? '',
  )
  const vacuums = body['is_vacuumcmd'] === true
  return {
    names: names.length === 0 ? undefined : names,
    analyzes: !vacuums || optionOn(body['options'], 'analyze'),
    vacuum: vacuums ? options : undefined,
  }
}
