/**
 * The object identifier types, such as regclass. Their values are replicated as the names of their objects.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Relation, Value } from '../../wire/pgoutput/messages.ts'

/** The OIDs of regproc, regprocedure, regoper, regoperator, regclass, regtype, regconfig, regdictionary, regnamespace, regrole and regcollation. */
export const identifierTypes: readonly number[] = [24, 2202, 2203, 2204, 2205, 2206, 3734, 3769, 4089, 4096, 4191]
/** The types whose text contains names: those above, and aclitem. */
export const namingTypes: readonly number[] = [...identifierTypes, 1033]
const arrayTypes: readonly number[] = [1008, 2207, 2208, 2209, 2210, 2211, 3735, 3770, 4090, 4097, 4192, 1034]
/** The OIDs of tid and tid[]. Only release 0.5.0 could create a column of these types. */
export const tidTypes: readonly number[] = [27, 1010]
const builtInTypes: ReadonlySet<number> = new Set([...namingTypes, ...arrayTypes, ...tidTypes])

/** Types from this OID on are not predefined. They include the row types of system views. */
export const firstDerivedType = 10_000

/**
 * Returns the positions of the columns whose values can contain names or ctids.
 * @param containsNames decides for a type that is not predefined
 */
export const identifierColumns = ({ columns }: Relation, containsNames: (type: number) => boolean): number[] => {
  const isIdentifier = ({ typeOid }: Relation['columns'][number]): boolean =>
    typeOid < firstDerivedType ? builtInTypes.has(typeOid) : containsNames(typeOid)
  return columns.some(isIdentifier) ? columns.flatMap((column, at) => (isIdentifier(column) ? at : [])) : []
}

/** A WAL sender has no temporary schema, so it qualifies the name of every temporary object. */
const temporarySchema = /(?:^|[{([,"])pg_(?:toast_)?temp_\d+\b/

/**
 * @param columnIndexes the result of {@link identifierColumns}
 * @param containsTid decides for a type that is not predefined
 * @throws AllwriteError unsupported if the row names a temporary object, which other nodes could not look up, or stores a
 * ctid, which would find another row there
 */
export const rejectLocalValues = (
  relation: Relation,
  columnIndexes: readonly number[],
  row: readonly Value[],
  containsTid: (type: number) => boolean,
): void => {
  for (const columnIndex of columnIndexes) {
    const value = Buffer.from(row[columnIndex] ?? []).toString('utf8')
    const type = relation.columns[columnIndex]?.typeOid ?? 0
    const isTid = value !== '' && (tidTypes.includes(type) || containsTid(type))
    if (!isTid && !temporarySchema.test(value)) continue
    const column = `${relation.schema}.${relation.name}.${relation.columns[columnIndex]?.name}`
    if (isTid)
      throw new AllwriteError('unsupported', `a tid in column ${column} is not supported in a cluster`, {
        detail: 'Each node stores its rows at its own positions.',
        hint: 'Change the type of the column to text.',
      })
    throw new AllwriteError('unsupported', `a temporary object in column ${column} is not supported in a cluster`, {
      detail: 'The object does not exist on other nodes.',
      hint: 'Store its name as text, or its OID as oid.',
    })
  }
}
