/**
 * Keeps a copy of the only row of one of the agents' replicated tables.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { NodeApi } from '../contract.ts'
import type { KeyChanges } from '../order/key-changes.ts'
import type { Query } from '../util/query.ts'

export interface ReplicatedRowOptions {
  readonly query: Query
  /** Reports changes to the table. */
  readonly changes: KeyChanges
  readonly nodeApi: Pick<NodeApi, 'whenApplied'>
  /** Called if the row cannot be read, which means that the server is gone. */
  readonly onFatal: (error: Error) => void
}

export interface RowVersion<Value> {
  readonly value: Value
  /** The position of the last change that the value reflects. */
  readonly at: number
}

export interface ReplicatedRow<Value> {
  /** The row as of a position that this node has applied. */
  readonly known: RowVersion<Value>
  /** Resolves to the row after all changes that this node has certified. */
  latest(): Promise<RowVersion<Value>>
}

export async function watchReplicatedRow<Value>(
  { query, changes, nodeApi, onFatal }: ReplicatedRowOptions,
  sql: string,
  parse: (row: Awaited<ReturnType<Query>>[number] | undefined) => Value,
): Promise<ReplicatedRow<Value>> {
  const read = async (): Promise<RowVersion<Value>> => {
    for (;;) {
      const { at } = changes
      await nodeApi.whenApplied(at)
      const [row] = await query(sql, [])
      if (changes.at === at) return { value: parse(row), at }
    }
  }
  let known = await read()
  const latest = async (): Promise<RowVersion<Value>> => (known.at === changes.at ? known : (known = await read()))
  changes.onChange(() => void latest().catch((error: unknown) => onFatal(AllwriteError.from(error, 'postgres'))))
  return {
    get known() {
      return known
    },
    latest,
  }
}
