/**
 * The node's own write transactions, such as sequence leases and changes from subscriptions. They run on a dedicated
 * connection, and are captured, certified and ordered like a client's. A single statement is retried on conflict, a
 * bounded number of times. A caller that runs several statements must retry them itself.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../core/errors.ts'
import { sampleLate, type Condition, type Conflict, type NodeApi, type Participant } from '../contract.ts'

/**
 * The maximum number of attempts. A lease can conflict only with another node's lease of the same sequence, and one of
 * them wins each round.
 */
const attemptsMax = 50
/** The maximum number of ROLLBACK attempts. A cancel meant for the preceding statement may hit a ROLLBACK. */
const rollbacksMax = 5

type Rows = readonly Readonly<Record<string, unknown>>[]

/**
 * Runs one statement in the transaction, or throws if the transaction was aborted. The callback must send the statement
 * before it awaits anything, because after a ROLLBACK the statement would run outside the transaction.
 */
export type InTransaction = <Result>(run: (client: pg.Client) => Promise<Result>) => Promise<Result>

export interface InternalTransactions {
  readonly backendPid: number
  /**
   * Runs one statement; resolves with its rows when it is committed in the journal's order.
   * @throws AllwriteError conflict if all attempts lose
   */
  run(sql: string, values?: readonly unknown[], attempts?: number): Promise<Rows>
  /**
   * Runs `work` in one transaction, and resolves when it has committed in journal order. Resolves with `lost` if
   * another transaction won, in which case it had no effect.
   */
  attempt<Result>(
    work: (inTransaction: InTransaction) => Promise<Result>,
    conditions?: readonly Condition[],
  ): Promise<AttemptResult<Result>>
  /** Unregisters the idle backend from the node before its connection is closed. */
  forget(): void
}

export type AttemptResult<Result> = { readonly lost: false; readonly result: Result } | { readonly lost: true }

/**
 * Creates the transaction runner for one connection.
 * @param cancel cancels the backend's statement (pg_cancel_backend). Without it, an abort waits for a statement that is
 * blocked on a lock, so omit it only for connections with a short lock_timeout
 */
export const createInternalTransactions = (
  client: pg.Client,
  backendPid: number,
  nodeApi: NodeApi,
  cancel?: () => Promise<void>,
): InternalTransactions => {
  let running: Promise<unknown> = Promise.resolve()
  let lost: Conflict | undefined
  let inTransaction = false
  /** The number of the transaction's statements in flight. */
  let unanswered = 0
  /** Settles when the last transaction has ended and released its locks. */
  let ending: Promise<unknown> = Promise.resolve()

  const sendRollback = async (): Promise<void> => {
    for (let i = 1; ; i++) {
      try {
        await client.query('ROLLBACK')
        return
      } catch (error) {
        if (i >= rollbacksMax) throw error
      }
    }
  }

  const rollback = async (): Promise<void> => {
    if (inTransaction) {
      inTransaction = false
      // Wait for the cancel too, so that it cannot hit statements sent afterwards.
      const cancelled = unanswered > 0 && cancel !== undefined ? cancel() : Promise.resolve()
      ending = Promise.all([sendRollback(), cancelled])
    }
    await ending
  }

  const participant: Participant = {
    backendPid,
    async commit() {
      if (!inTransaction) {
        // Returning false also promises that the locks are released.
        await ending.catch(() => undefined)
        return false
      }
      // No ROLLBACK may follow a COMMIT that has been sent, because it would hit the next transaction.
      inTransaction = false
      const committing = client.query('COMMIT')
      ending = committing
      try {
        // COMMIT of a failed transaction succeeds, as a rollback.
        return (await committing).command === 'COMMIT'
      } catch {
        return false
      }
    },
    async abort(conflict) {
      lost = conflict
      await rollback()
    },
  }
  const forget = nodeApi.register(participant)

  const assertOpen = (): void => {
    // After an abort's ROLLBACK there is no transaction to capture, and "nothing written" would look like success.
    if (!inTransaction) throw new Error('the transaction was rolled back')
  }

  const inOpen: InTransaction = async (run) => {
    assertOpen()
    unanswered += 1
    try {
      return await run(client)
    } finally {
      unanswered -= 1
    }
  }

  const attemptOnce = async <Result>(
    work: (inTransaction: InTransaction) => Promise<Result>,
    conditions: readonly Condition[] = [],
  ): Promise<AttemptResult<Result>> => {
    await ending.catch(() => undefined)
    lost = undefined
    const early = nodeApi.applied()
    await client.query('BEGIN READ WRITE')
    inTransaction = true
    const nonce = nodeApi.captureNonce()
    try {
      const result = await work(inOpen)
      assertOpen()
      const late = await sampleLate(nodeApi)
      const captured = await inOpen((connection) =>
        connection.query<{ xid: string | null }>('SELECT allwrite.capture($1) AS xid', [nonce]),
      )
      if (captured.rows[0]?.xid == null) {
        nodeApi.discardNonce(nonce)
        return (await participant.commit()) ? { lost: false, result } : { lost: true }
      }
      assertOpen()
      const outcome = await nodeApi.submit({ nonce, early, late, participant, conditions })
      if (outcome.kind === 'committed') return { lost: false, result }
      await rollback()
      if (outcome.kind === 'refused') throw outcome.error
      if (outcome.conflict.position !== undefined) await nodeApi.whenApplied(outcome.conflict.position)
      return { lost: true }
    } catch (error) {
      nodeApi.discardNonce(nonce)
      await rollback()
      if (lost !== undefined) return { lost: true }
      throw error
    }
  }

  const oneByOne = <Result>(work: () => Promise<Result>): Promise<Result> => {
    const result = running.then(work)
    running = result.catch(() => undefined)
    return result
  }

  const statement = async (sql: string, values: readonly unknown[], attempts: number): Promise<Rows> => {
    for (let i = 0; i < attempts; i++) {
      const attempted = await attemptOnce((inTransactionOf) =>
        inTransactionOf((connection) => connection.query<Record<string, unknown>>(sql, [...values])),
      )
      if (!attempted.lost) return attempted.result.rows
    }
    throw new AllwriteError(
      'conflict',
      'an internal transaction was aborted by conflicts with other nodes too many times',
      { detail: sql },
    )
  }

  return {
    backendPid,
    run: (sql, values = [], attempts = attemptsMax) => oneByOne(() => statement(sql, values, attempts)),
    attempt: (work, conditions) => oneByOne(() => attemptOnce(work, conditions)),
    forget,
  }
}
