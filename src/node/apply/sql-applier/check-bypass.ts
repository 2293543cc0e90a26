/**
 * Applies rows without repeating the checks that could reject them. A certified row has already passed them on its
 * origin node, or was exempt from them there. A CHECK may depend on state that only the origin session had: its search_path, a
 * setting, the time or its role (RULES 8). So may a function that is wrongly declared IMMUTABLE and is used in an index, a
 * partition key or a generated column.
 *
 * PostgreSQL has no setting to skip these checks. They are therefore disabled in the catalogs within the applying
 * transaction, and enabled again before it commits. No other transaction ever sees them disabled.
 *
 * @module
 */
import type pg from 'pg'

/**
 * The checks that can be waived:
 * - `checks`: the table's CHECK constraints, its NOT NULL constraints that are NOT VALID, the constraints of
 *   all domains, the syntax check of xml, and the check that the roles in an aclitem exist.
 * - `generated`: stored generated columns become ordinary columns, and take the origin's values.
 * - `partition`: the table is no partition. Replication slots notice this and `generated`, so `checks` includes neither.
 * - `identity`: an UPDATE may assign a column that is GENERATED ALWAYS AS IDENTITY.
 * - `searches`: indexes that enforce no constraint stop receiving rows. They remain invalid on this node until they are
 *   rebuilt (index-builds.ts).
 * - `conflicts`: unique indexes and exclusion constraints that depend on user functions declared IMMUTABLE
 *   (allwrite.by_functions) are not enforced. Those on plain columns or built-in functions behave the same on every
 *   node, so a violation of one means that the node has diverged.
 * - `keys`: such a function-based index does not receive the row at all, because its function fails. It receives later
 *   rows, but is invalid on this node, as above. Until it is rebuilt, the node rejects its clients' writes to the table.
 * - `statements`: code that runs during a statement without a row. The CHECK constraints of domains run when PostgreSQL
 *   parses an array or a row. Forced policies run when it plans the validation of a foreign key.
 * - `exact-text`: a row without a key is found by the text of the built-in output functions. Journal entries of releases
 *   before 0.4.0 have that text (ADR 87).
 */
export type WaivedChecks =
  | 'checks'
  | 'generated'
  | 'partition'
  | 'identity'
  | 'searches'
  | 'conflicts'
  | 'keys'
  | 'statements'
  | 'exact-text'

export interface CheckBypass {
  /** Waives the checks for this table's rows from now on. @param table the quoted table name */
  begin(table: string, waived: ReadonlySet<WaivedChecks>): Promise<void>
  /** Waives the checks for the next statement. */
  beginStatement(waived: ReadonlySet<WaivedChecks>): Promise<void>
  /** Enables the checks again. Call it before and after DDL, and before COMMIT. */
  end(): Promise<void>
  /** Discards the state after a rollback, which leaves nothing to undo. */
  forget(): void
}

/** Catalog updates that disable a check. Each returns the statements that undo it. $1 is the table. */
interface Suspension {
  /** The lock to take on the table first. */
  readonly lock?: string
  readonly updates: readonly string[]
}

const undoing = (statement: string, ...values: readonly string[]): string =>
  `RETURNING format($undo$UPDATE ${statement}$undo$, ${values.join(', ')}) AS undo`

/** PostgreSQL does not use the letter z as a `contype`. */
const domainChecks: Suspension = {
  updates: [
    `UPDATE pg_constraint SET contype = 'z' WHERE contypid <> 0 AND contype = 'c'
      ${undoing(`pg_constraint SET contype = 'c' WHERE oid = %s`, 'oid')}`,
  ],
}

/**
 * An outer join can put NULL into a NOT NULL domain, xmlelement() can build a value that xml_in() rejects, and an aclitem
 * outlives its roles (catalog/sql/apply/dropped-roles.sql).
 */
const typeChecks: Suspension = {
  updates: [
    `UPDATE pg_type SET typnotnull = false,
            typinput = CASE oid WHEN 'xml'::regtype THEN 'textin' WHEN 'aclitem'::regtype THEN 'allwrite.aclitem_in' ELSE typinput END
      WHERE oid IN ('xml'::regtype, 'aclitem'::regtype) OR oid >= 16384 AND typtype = 'd' AND typnotnull
      ${undoing('pg_type SET typnotnull = %L, typinput = %s WHERE oid = %s', 'old.typnotnull', 'old.typinput::oid', 'oid')}`,
  ],
}

const forcedTables = 'SELECT oid FROM pg_class WHERE relforcerowsecurity AND relrowsecurity'

/** No command changes a policy's `polcmd`, and the letter z matches no query. The tables then appear empty to their owners. */
const forcedPolicies: Suspension = {
  updates: [
    `UPDATE pg_policy SET polcmd = 'z' WHERE polrelid IN (${forcedTables})
      ${undoing('pg_policy SET polcmd = %L WHERE oid = %s', 'old.polcmd', 'oid')}`,
    // Only an update of pg_class makes this backend reload the policies.
    `UPDATE pg_class SET relhasindex = relhasindex WHERE oid IN (${forcedTables})
      ${undoing('pg_class SET relhasindex = relhasindex WHERE oid = %s', 'oid')}`,
  ],
}

/** PostgreSQL evaluates the constant calls of an index even if it receives no rows, unless it is being dropped. */
const unusedIndexes = `UPDATE pg_index SET indislive = false
  WHERE indrelid = $1 AND indislive AND NOT indisready AND allwrite.by_functions(indexrelid)
  ${undoing('pg_index SET indislive = true WHERE indexrelid = %s', 'indexrelid')}`

/**
 * Disables function-based constraint indexes. PostgreSQL inserts a row into a non-immediate index and leaves the
 * check to a constraint trigger, which does not exist here.
 */
const functionIndexes = (column: 'indimmediate' | 'indisready'): Suspension => ({
  // Wait until no other transaction is writing the table. Certification relies on the index to make writers wait
  // (capture/keys.ts), and it no longer does.
  lock: 'SHARE ROW EXCLUSIVE',
  updates: [
    `UPDATE pg_index SET ${column} = false, indisvalid = indisvalid AND ${column === 'indimmediate'}
      WHERE indrelid = $1 AND ${column} AND (indisunique OR indisexclusion) AND allwrite.by_functions(indexrelid)
      ${undoing(`pg_index SET ${column} = true WHERE indexrelid = %s; SELECT allwrite.settle_triggers(%s)`, 'indexrelid', 'indrelid')}`,
    ...(column === 'indisready' ? [unusedIndexes] : []),
  ],
})

/** In the order in which they are applied. `checks` is the last, and accompanies every waiver of an index. */
const ofTables: readonly (readonly [WaivedChecks, Suspension])[] = [
  ['conflicts', functionIndexes('indimmediate')],
  ['keys', functionIndexes('indisready')],
  [
    'searches',
    {
      // Wait until no other backend is building one of these indexes.
      lock: 'SHARE UPDATE EXCLUSIVE',
      updates: [
        `UPDATE pg_index SET indisvalid = false, indisready = false
          WHERE indrelid = $1 AND NOT indisunique AND NOT indisexclusion AND indisready RETURNING NULL AS undo`,
        unusedIndexes,
      ],
    },
  ],
  [
    'identity',
    {
      // Wait for concurrent DDL on the table, which would update the same catalog rows.
      lock: 'ROW EXCLUSIVE',
      updates: [
        `UPDATE pg_attribute SET attidentity = 'd' WHERE attrelid = $1 AND attidentity = 'a'
          ${undoing(`pg_attribute SET attidentity = 'a' WHERE attrelid = %s AND attnum = %s`, 'attrelid', 'attnum')}`,
      ],
    },
  ],
  [
    'generated',
    {
      lock: 'ROW EXCLUSIVE',
      updates: [
        `UPDATE pg_attribute SET attgenerated = '' WHERE attrelid = $1 AND attgenerated = 's' AND NOT attisdropped
          ${undoing(`pg_attribute SET attgenerated = 's' WHERE attrelid = %s AND attnum = %s`, 'attrelid', 'attnum')}`,
      ],
    },
  ],
  [
    'partition',
    {
      lock: 'ROW EXCLUSIVE',
      updates: [
        `UPDATE pg_class SET relispartition = false WHERE oid = $1 AND relispartition
          ${undoing('pg_class SET relispartition = true WHERE oid = %s', 'oid')}`,
      ],
    },
  ],
  [
    'checks',
    {
      lock: 'ROW EXCLUSIVE',
      updates: [
        `UPDATE pg_constraint SET conenforced = false WHERE conrelid = $1 AND contype = 'c' AND conenforced
          ${undoing('pg_constraint SET conenforced = true WHERE oid = %s', 'oid')}`,
        `UPDATE pg_attribute SET attnotnull = false
          WHERE attrelid = $1 AND attnum IN (SELECT conkey[1] FROM pg_constraint WHERE conrelid = $1 AND contype = 'n' AND NOT convalidated)
          ${undoing('pg_attribute SET attnotnull = true WHERE attrelid = %s AND attnum = %s', 'attrelid', 'attnum')}`,
        // Only an update of pg_class makes this backend reload the table's constraints and indexes.
        `UPDATE pg_class SET relhasindex = relhasindex WHERE oid = $1
          ${undoing('pg_class SET relhasindex = relhasindex WHERE oid = %s', 'oid')}`,
      ],
    },
  ],
]

export const createCheckBypass = (client: pg.Client): CheckBypass => {
  /** The suspensions in effect, by table. The empty name stands for those that concern all tables. */
  const active = new Map<string, Set<Suspension>>()
  let undo: string[] = []

  const edit = async (sql: string, table: string | null): Promise<string | null> => {
    const { rows } = await client.query<{ result: string | null }>('SELECT allwrite.edit_catalog($1, $2) AS result', [
      sql,
      table,
    ])
    return rows[0]?.result ?? null
  }

  const suspend = async (suspension: Suspension, name = ''): Promise<void> => {
    const applied = active.get(name) ?? new Set()
    if (applied.has(suspension)) return
    active.set(name, applied.add(suspension))
    if (suspension.lock !== undefined) await client.query(`LOCK TABLE ONLY ${name} IN ${suspension.lock} MODE`)
    for (const sql of suspension.updates) {
      const steps = await edit(`WITH edited AS (${sql}) SELECT string_agg(undo, '; ') FROM edited`, name || null)
      if (steps !== null) undo.push(steps)
    }
  }

  const forget = (): void => {
    active.clear()
    undo = []
  }

  return {
    async begin(name, waived) {
      if (waived.size === 0) return
      if (waived.has('checks')) for (const suspension of [domainChecks, typeChecks]) await suspend(suspension)
      for (const [kind, suspension] of ofTables) if (waived.has(kind)) await suspend(suspension, name)
    },
    async beginStatement(waived) {
      if (waived.has('statements')) for (const suspension of [domainChecks, forcedPolicies]) await suspend(suspension)
    },
    async end() {
      if (undo.length > 0) await edit(`${undo.join('; ')}; SELECT NULL`, null)
      forget()
    },
    forget,
  }
}
