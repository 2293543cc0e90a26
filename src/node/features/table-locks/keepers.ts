/**
 * Connections of one database that lock tables for other nodes' transactions, or carry out large ones, and then apply their records (guards.ts,
 * large-transactions/preparations.ts).
 *
 * Each has a replication origin of its own, as every applier: they are numbered, and the node's databases share the numbers. One stays open
 * while nobody needs it.
 *
 * @module
 */
import { quoteLiteral } from '../../../core/quote.ts'
import type { SqlApplier } from '../../apply/sql-applier.ts'
import type { Preparer } from '../large-transactions/preparations.ts'
import type { Keeper } from './guards.ts'

/** For either work. */
type Hired = Keeper & Preparer

/** Gives numbers out, the smallest first, and takes them back. */
export interface Numbers {
  take(): number | undefined
  giveBack(number: number): void
}

export const createNumbers = (max: number): Numbers => {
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
    giveBack: (number) => void taken.delete(number),
  }
}

export interface KeepersOptions {
  readonly numbers: Numbers
  /** Connects. */
  readonly open: (number: number) => Promise<{ readonly applier: SqlApplier; readonly close: () => Promise<void> }>
  /** Cancels what a backend does. Resolves when it has got the signal. */
  readonly cancel: (pid: number) => Promise<void>
}

export interface Keepers {
  /** undefined: there are as many as there may be. */
  hire(): Promise<Hired | undefined>
  dismiss(keeper: { readonly pid: number }): void
  /** It is one of these connections. */
  has(pid: number): boolean
}

export const createKeepers = (options: KeepersOptions): Keepers => {
  const idle: Hired[] = []
  /** By pid. */
  const hired = new Map<number, { readonly keeper: Hired; readonly close: () => void }>()

  const keeperOf = (applier: SqlApplier): Hired => {
    // What is sent behind a cancel is not hit by it.
    let cancelled = Promise.resolve()
    return {
      pid: applier.backendPid,
      async lock(tables) {
        await cancelled
        await applier.begin(`SELECT allwrite.lock_for_other(ARRAY[${tables.map(quoteLiteral).join(', ')}]::text[])`)
      },
      async prepare(chunks) {
        await cancelled
        await applier.prepare(chunks)
      },
      async commit(position) {
        await cancelled
        await applier.commit(position)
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
    async hire() {
      const known = idle.pop()
      if (known !== undefined) return known
      const number = options.numbers.take()
      if (number === undefined) return undefined
      const { applier, close } = await options.open(number).catch((error: unknown) => {
        options.numbers.giveBack(number)
        throw error
      })
      const keeper = keeperOf(applier)
      hired.set(keeper.pid, { keeper, close: () => void close().finally(() => options.numbers.giveBack(number)) })
      return keeper
    },
    dismiss({ pid }) {
      const one = hired.get(pid)
      if (one === undefined) return
      if (idle.length === 0) idle.push(one.keeper)
      else {
        hired.delete(pid)
        one.close()
      }
    },
    has: (pid) => hired.has(pid),
  }
}
