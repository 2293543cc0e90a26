/**
 * The interfaces between the generators. Each history has one main table, `t (id, n, pad, …)`. Shapes define it, writes
 * and schema changes act on it, and routes arrange those into steps.
 *
 * Generators do not track whether a statement succeeds: an error is a result like any other. However, a result must not
 * depend on the physical order of rows, on OIDs, on the clock or on a sequence that several nodes use.
 *
 * @module
 */
import type { Random } from '../../core/testing/random.ts'
import type { Fixture } from './fixtures.ts'
import type { Form, Statement } from './history.ts'

/** Returns a SQL expression for a column's value in the row whose `id` is the expression `id`. */
export type Value = (id: string, random: Random) => string

export interface Column {
  readonly name: string
  /** The type and the column constraints. */
  readonly definition: string
  /** Absent for a generated column. */
  readonly value?: Value
  /** UPDATE does not assign the column. */
  readonly fixed?: true
}

export interface Table {
  /** The columns that an INSERT assigns, including `id`, `n` and `pad`. */
  readonly columns: readonly (Column & { readonly value: Value })[]
  /** Returns true if the history has this shape or route. */
  readonly has: (name: string) => boolean
  /** Whether the constraint `t_key` exists and can be the arbiter of ON CONFLICT. */
  readonly hasArbiter: boolean
  readonly isPartitioned: boolean
}

export interface Context {
  readonly random: Random
  readonly table: Table
  /** Adds a fixture to the history's set-up, and returns its name. */
  readonly use: (fixture: Fixture) => string
  /** Returns the statements that let a table without a key be updated while it is published. */
  readonly identify: (table: string) => readonly string[]
}

/** The rows that one write may touch. */
export interface Rows {
  /** A number that no other write or schema change of the history has. */
  readonly slot: number
  /** A condition that selects some existing rows. */
  readonly some: string
  /** The arguments of generate_series() for unused IDs. */
  readonly fresh: string
  /** The arguments of generate_series() for IDs that are partly in use. */
  readonly mixed: string
  /** The length of `pad` in new rows. */
  readonly width: number
}

export interface Generator {
  /** The relative frequency. The default is 1. */
  readonly weight?: number
  /** Whether the generator suits the table. */
  readonly fits?: (table: Table) => boolean
}

/** A write or a schema change. */
export interface Action extends Generator {
  /** The forms of step that can contain the action. The default is all forms. */
  readonly forms?: readonly Form[]
  readonly make: (context: Context & Rows) => readonly (string | Omit<Statement, 'generator'>)[]
}
