/**
 * The helper connections of one database. Each holds remote table locks or speculatively applies a large transaction,
 * and then applies or commits the record (remote-locks.ts, large-transactions/speculative-apply.ts).
 *
 * Like every applier, each has its own replication origin. The origins are numbered, and all of the node's databases
 * share the numbers. One idle connection is kept open.
 *
 * @module
 */
import { quoteLiteral } from '../../core/quote.ts'
import type { SqlApplier } from '../apply/sql-applier/sql-applier.ts'
import type { Position } from '../../core/ids.ts'
import type { WritesetRecord } from '../../core/writeset.ts'

/** A helper connection that locks tables and can apply a record in the same transaction. */
export interface LockingConnection {
  readonly pid: number
  /**
   * Locks the tables.
   * @throws the server's error, after rolling back
   */
  lock(tables: readonly string[]): Promise<void>
  /** Interrupts `lock`. */
  cancel(): Promise<void>
  rollback(): Promise<void>
  apply(position: Position, records: readonly WritesetRecord[]): Promise<void>
}

/** A helper connection that can apply changes and commit them later. */
export interface SpeculativeApplyConnection {
  readonly pid: number
  /**
   * Applies the changes without committing.
   * @throws the server's error
   */
  readonly prepare: SqlApplier['prepare']
  /**
   * Commits the changes at this position.
   * @throws on failure, after rolling back
   */
  readonly commit: SqlApplier['commit']
  /** Interrupts `prepare`. */
  cancel(): Promise<void>
  rollback(): Promise<void>
}

/** A helper connection, which can do either job. */
export type Helper = LockingConnection & SpeculativeApplyConnection

/** Allocates and releases numbers, smallest first. */
export interface NumberAllocator {
  take(): number | undefined
  release(number: number): void
}

export const createNumberAllocator = (max: number): NumberAllocator => {
  const taken = new Set<number>()
  return {
    take() {
      for (let number = 1; number <= max; number++) {
        if (taken.has(number)) continue
        taken.add(number)
        return number
      }
      return undefined
    },
    release: (number) => void taken.delete(number),
  }
}

export interface HelperConnectionsOptions {
  readonly numbers: NumberAllocator
  /** Opens a connection that uses the origin with this number. */
  readonly open: (number: number) => Promise<{ readonly applier: SqlApplier; readonly close: () => Promise<void> }>
  /** Cancels a backend's statement. Resolves when the signal has been delivered. */
  readonly cancel: (pid: number) => Promise<void>
}

export interface HelperConnections {
  /** Acquires a helper connection. Resolves with undefined if the limit has been reached. */
  acquire(): Promise<Helper | undefined>
  release(helper: { readonly pid: number }): void
  /** Returns the helper connection with this backend, if it is one. */
  of(pid: number): Helper | undefined
}

export const createHelperConnections = (options: HelperConnectionsOptions): HelperConnections => {
  const idle: Helper[] = []
  /** The open connections, by PID. */
  const hired = new Map<number, { readonly helper: Helper; readonly close: () => void }>()

  const helperOf = (applier: SqlApplier): Helper => {
    // Each operation waits for a pending cancel, so that the cancel cannot hit it.
    let cancelled = Promise.resolve()
    return {
      pid: applier.backendPid,
      async lock(tables) {
        await cancelled
        await applier.begin(`SELECT allwrite.lock_for_other(ARRAY[${tables.map(quoteLiteral).join(', ')}]::text[])`)
      },
      async prepare(chunks, hasDdl) {
        await cancelled
        await applier.prepare(chunks, hasDdl)
      },
      async commit(position, record) {
        await cancelled
        await applier.commit(position, record)
      },
      cancel: () => (cancelled = options.cancel(applier.backendPid)),
      async rollback() {
        await cancelled
        await applier.rollback()
      },
      async apply(position, records) {
        await cancelled
        await applier.apply(position, records)
      },
    }
  }

  return {
    async acquire() {
      const known = idle.pop()
      if (known !== undefined) return known
      const number = options.numbers.take()
      if (number === undefined) return undefined
      const { applier, close } = await options.open(number).catch((error: unknown) => {
        options.numbers.release(number)
        throw error
      })
      const helper = helperOf(applier)
      hired.set(helper.pid, { helper, close: () => void close().finally(() => options.numbers.release(number)) })
      return helper
    },
    release({ pid }) {
      const one = hired.get(pid)
      if (one === undefined) return
      if (idle.length === 0) idle.push(one.helper)
      else {
        hired.delete(pid)
        one.close()
      }
    },
    of: (pid) => hired.get(pid)?.helper,
  }
}
