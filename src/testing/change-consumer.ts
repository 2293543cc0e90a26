/**
 * A consumer of a `test_decoding` slot that behaves like a connector: it handles whole transactions, and reconnects after any
 * failure at the end of the last one.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { formatLsn } from '../core/ids.ts'
import { connectReplication } from './replication-client.ts'

export interface ConsumedTransaction {
  readonly xid: number
  /** The LSN of its commit message. */
  readonly lsn: bigint
  readonly changes: readonly string[]
}

export interface ChangeConsumer extends AsyncDisposable {
  readonly transactions: readonly ConsumedTransaction[]
  /** The message of each error that has ended a connection. */
  readonly errors: readonly string[]
}

const reconnectMs = 50

/** @param urls one of them is used for each connection, in turn */
export function consumeChanges(urls: readonly string[], slot: string): ChangeConsumer {
  const transactions: ConsumedTransaction[] = []
  const errors: string[] = []
  const stop = Promise.withResolvers<undefined>()
  let isStopped = false

  const follow = async (url: string): Promise<void> => {
    let changes: string[] = []
    await using client = await connectReplication(url, {
      onKeepalive: (lsn) => client.confirm(lsn),
      onData(lsn, data) {
        const line = data.toString()
        if (line.startsWith('BEGIN')) changes = []
        else if (!line.startsWith('COMMIT')) changes.push(line)
        else {
          transactions.push({ xid: Number(line.slice('COMMIT'.length)), lsn, changes })
          client.confirm(lsn)
        }
      },
    })
    client.start(`START_REPLICATION SLOT ${slot} LOGICAL ${formatLsn(transactions.at(-1)?.lsn ?? 0n)}`)
    const error = await Promise.race([client.ended, stop.promise])
    if (error !== undefined) throw error
  }

  const running = (async () => {
    for (let attempt = 0; ; attempt++) {
      await follow(urls[attempt % urls.length] ?? '').catch((error: Error) => errors.push(error.message))
      if (isStopped) return
      await delay(reconnectMs)
    }
  })()
  return {
    transactions,
    errors,
    async [Symbol.asyncDispose]() {
      isStopped = true
      stop.resolve(undefined)
      await running
    },
  }
}

/** Returns the first column of each row that the transactions insert into a table of the schema public. */
export const insertedIds = (transactions: readonly Pick<ConsumedTransaction, 'changes'>[], table: string): number[] =>
  transactions
    .flatMap(({ changes }) => changes)
    .filter((line) => line.startsWith(`table public.${table}: INSERT`))
    .map((line) => Number(/\]:(\d+)/.exec(line)?.[1]))
