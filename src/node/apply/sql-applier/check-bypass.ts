/**
 * Applies rows without repeating the checks that could reject them. A certified row has already passed them on its
 * origin node. A CHECK may depend on state that only the origin session had: its search_path, a setting, the time or
 * its role (RULES 8). So may a function that is wrongly declared IMMUTABLE and is used in an index, a partition key or
 * a generated column.
 *
 * PostgreSQL has no setting to skip these checks. They are therefore disabled in the catalogs within the applying
 * transaction, and enabled again before it commits. No other transaction ever sees them disabled.
 *
 * @module
 */
import type pg from 'pg'

/**
 * The checks that can be waived for a table's rows:
 * - `checks`: the table's CHECK constraints, those of all domains, and the partition constraint. Stored generated
 *   columns temporarily become ordinary columns and take the origin's values.
 * - `searches`: indexes that enforce no constraint stop receiving rows. They remain invalid on this node until they are
 *   rebuilt (index-builds.ts).
 * - `conflicts`: unique indexes and exclusion constraints that depend on user functions declared IMMUTABLE
 *   (allwrite.by_functions) are not enforced. Those on plain columns or built-in functions behave the same on every
 *   node, so a violation of one means that the node has diverged.
 * - `keys`: such a function-based index does not receive the row at all, because its function fails. It receives later
 *   rows, but is invalid on this node, as above.
 */
export type WaivedChecks = 'checks' | 'searches' | 'conflicts' | 'keys'

export interface CheckBypass {
  /** Waives the checks for this table's rows from now on. @param table the quoted table name */
  begin(table: string, waived: ReadonlySet<WaivedChecks>): Promise<void>
  /** Enables the checks again. Call it before DDL and before COMMIT. */
  end(): Promise<void>
  /** Discards the state after a rollback, which leaves nothing to undo. */
  forget(): void
}

/** Selects the tables whose checks must always be waived, because they may write (catalog/sql/apply/writing-checks.sql). */
export const writingChecksSql = 'SELECT * FROM allwrite.tables_with_writing_checks()'

/** The `contype` of a disabled domain CHECK. PostgreSQL does not use this letter. */
const suspendedType = 'z'

export const createCheckBypass = (client: pg.Client): CheckBypass => {
  const tables = new Set<string>()
  let ofTables: number[] = []
  let partitions: number[] = []
  /** The attribute numbers of the stored generated columns, by table. */
  const computed = new Map<string, readonly number[]>()
  let ofDomains: number[] = []
  /** The disabled indexes, by the pg_index column that is temporarily false. */
  const ofIndexes = { indimmediate: [] as number[], indisready: [] as number[] }

  const oidsOf = async (sql: string, values: readonly unknown[]): Promise<number[]> =>
    (await client.query<{ oid: number }>(sql, [...values])).rows.map(({ oid }) => oid)

  const beginSearches = async (table: string): Promise<void> => {
    // Wait until no other backend is building one of these indexes.
    await client.query(`LOCK TABLE ONLY ${table} IN SHARE UPDATE EXCLUSIVE MODE`)
    await client.query(
      `UPDATE pg_catalog.pg_index SET indisvalid = false, indisready = false
        WHERE indrelid = $1::pg_catalog.regclass AND NOT indisunique AND NOT indisexclusion AND indisready`,
      [table],
    )
  }

  /**
   * Disables function-based constraint indexes. PostgreSQL inserts a row into a non-immediate index and leaves the
   * check to a constraint trigger, which does not exist here.
   */
  const beginFunctions = async (table: string, column: keyof typeof ofIndexes): Promise<void> => {
    // Wait until no other transaction is writing the table. Certification relies on the index to make writers wait
    // (capture/keys.ts), and it no longer does.
    await client.query(`LOCK TABLE ONLY ${table} IN SHARE ROW EXCLUSIVE MODE`)
    const suspended = await oidsOf(
      `UPDATE pg_catalog.pg_index SET ${column} = false, indisvalid = indisvalid AND $2
        WHERE indrelid = $1::pg_catalog.regclass AND ${column} AND (indisunique OR indisexclusion) AND allwrite.by_functions(indexrelid)
       RETURNING indexrelid AS oid`,
      [table, column === 'indimmediate'],
    )
    ofIndexes[column].push(...suspended)
  }

  const beginChecks = async (table: string): Promise<void> => {
    if (tables.size === 0) {
      ofDomains = await oidsOf(
        `UPDATE pg_catalog.pg_constraint SET contype = $1 WHERE contypid <> 0 AND contype = 'c' RETURNING oid`,
        [suspendedType],
      )
    }
    // Wait for concurrent DDL on the table, which would update the same catalog rows.
    await client.query(`LOCK TABLE ONLY ${table} IN ROW EXCLUSIVE MODE`)
    const suspended = await oidsOf(
      `UPDATE pg_catalog.pg_constraint SET conenforced = false
        WHERE conrelid = $1::pg_catalog.regclass AND contype = 'c' AND conenforced RETURNING oid`,
      [table],
    )
    // Only an update of pg_class makes this backend reload the table's constraints.
    const partition = await oidsOf(
      `WITH changed AS (UPDATE pg_catalog.pg_class SET relispartition = false WHERE oid = $1::pg_catalog.regclass RETURNING oid, old.relispartition AS was)
       SELECT oid FROM changed WHERE was`,
      [table],
    )
    const { rows } = await client.query<{ attnum: number }>(
      `UPDATE pg_catalog.pg_attribute SET attgenerated = ''
        WHERE attrelid = $1::pg_catalog.regclass AND attgenerated = 's' AND NOT attisdropped RETURNING attnum`,
      [table],
    )
    if (rows.length > 0)
      computed.set(
        table,
        rows.map(({ attnum }) => attnum),
      )
    ofTables = [...ofTables, ...suspended]
    partitions = [...partitions, ...partition]
  }

  return {
    async begin(table, waived) {
      if (waived.size === 0 || tables.has(table)) return
      if (waived.has('conflicts')) await beginFunctions(table, 'indimmediate')
      if (waived.has('keys')) await beginFunctions(table, 'indisready')
      if (waived.has('searches')) await beginSearches(table)
      await beginChecks(table)
      tables.add(table)
    },
    async end() {
      if (tables.size === 0) return
      for (const [column, indexes] of Object.entries(ofIndexes))
        if (indexes.length > 0)
          await client.query(`UPDATE pg_catalog.pg_index SET ${column} = true WHERE indexrelid = ANY ($1::oid[])`, [
            indexes,
          ])
      await client.query('UPDATE pg_catalog.pg_constraint SET conenforced = true WHERE oid = ANY ($1::oid[])', [
        ofTables,
      ])
      await client.query(`UPDATE pg_catalog.pg_constraint SET contype = 'c' WHERE oid = ANY ($1::oid[])`, [ofDomains])
      for (const [table, columns] of computed)
        await client.query(
          `UPDATE pg_catalog.pg_attribute SET attgenerated = 's' WHERE attrelid = $1::pg_catalog.regclass AND attnum = ANY ($2::int2[])`,
          [table, columns],
        )
      await client.query(
        `UPDATE pg_catalog.pg_class SET relispartition = relispartition OR oid = ANY ($2::oid[])
          WHERE oid = ANY ($1::text[]::pg_catalog.regclass[])`,
        [[...tables], partitions],
      )
      this.forget()
    },
    forget() {
      tables.clear()
      ofTables = []
      partitions = []
      computed.clear()
      ofDomains = []
      ofIndexes.indimmediate = []
      ofIndexes.indisready = []
    },
  }
}
