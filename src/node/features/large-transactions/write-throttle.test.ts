import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { StreamedTransaction } from '../../capture/decoder.ts'
import { createWriteThrottle, type WalMarker } from './write-throttle.ts'

const writerPid = 70
const marksPid = 71

/** Creates a throttle on a fake server whose stream delivers a marker only when the test allows it. */
const bench = (
  options: { readonly locked?: boolean; readonly unanswered?: boolean; readonly unseen?: number } = {},
) => {
  const signals: string[] = []
  const marks: PromiseWithResolvers<void>[] = []
  const errors: unknown[] = []
  const runs: number[] = []
  let prompt = false
  const transaction = { xid: 7, sealed: false, aborted: false, savepoints: new Set() } as StreamedTransaction
  const make = (): WalMarker => {
    const read = Promise.withResolvers<void>()
    marks.push(read)
    if (prompt) read.resolve()
    return { read: read.promise, written: options.locked === true ? read.promise : Promise.resolve() }
  }
  const brake = createWriteThrottle({
    open: () => Promise.resolve({ make, pid: marksPid }),
    backendOf: (xid) =>
      options.unanswered === true ? Promise.withResolvers<number>().promise : Promise.resolve(xid * 10),
    suspects: () => [writerPid, options.unseen ?? []].flat(),
    signal: (pid, name) => void signals.push(`${name} ${pid}`),
    isRunning: (pid) => pid !== marksPid,
    pause: (ms) => void runs.push(ms),
    now: () => performance.now(),
    onError: (error) => void errors.push(error),
  })
  const seen = async (signal: string): Promise<void> => {
    while (signals.at(-1) !== signal) await delay(1)
  }
  return {
    brake,
    signals,
    runs,
    marks,
    errors,
    transaction,
    seen,
    readAll: () => {
      prompt = true
      for (const mark of marks) mark.resolve()
    },
  }
}

const [stop, goOn] = [`SIGSTOP ${writerPid}`, `SIGCONT ${writerPid}`]

test('a backend that writes faster than decoding reads is paused until decoding catches up', async () => {
  const { brake, transaction, seen, readAll, signals, errors } = bench()
  brake.grown(transaction)
  await seen(stop)
  readAll()
  await seen(goOn)
  transaction.sealed = true
  brake.close()
  const count = (signal: string): number => signals.filter((one) => one === signal).length
  assert(count(stop) <= count(goOn))
  assert.deepEqual(errors, [])
})

test('a backend runs more briefly if the stream needs long for its rows', async () => {
  const { brake, transaction, seen, runs, marks } = bench()
  brake.grown(transaction)
  await seen(stop)
  await delay(60)
  brake.grown(transaction)
  marks.at(-1)!.resolve()
  while (marks.length < 3) await delay(1)
  brake.close()
  assert(runs.at(-1)! < 0.5, String(runs))
})

test('a long-running writer is paused before the server has identified the transaction’s backend', async () => {
  const { brake, transaction, seen, signals } = bench({ unanswered: true })
  brake.check()
  await delay(20)
  assert.deepEqual(signals, [], 'no backend is paused if the stream is slow but has no row changes')
  brake.grown(transaction)
  await seen(stop)
  brake.close()
  assert.equal(signals.at(-1), goOn)
})

test('a second large writer is paused while its rows are unseen behind the backlog of the first', async () => {
  const { brake, transaction, seen, signals } = bench({ unseen: 72 })
  brake.grown(transaction)
  await seen('SIGSTOP 72')
  assert.deepEqual(signals.slice(0, 2), [stop, goOn], 'only once the backlog has lasted')
  assert.equal(signals.at(-2), stop)
  brake.close()
  assert.equal(signals.at(-1), 'SIGCONT 72')
})

test('a second large writer is paused once its rows appear, without waiting for the first one’s next turn', async () => {
  const { brake, transaction, seen, signals } = bench()
  brake.grown(transaction)
  await seen(stop)
  brake.grown({ ...transaction, xid: 8 })
  await seen('SIGSTOP 80')
  assert.deepEqual(signals, [stop, 'SIGSTOP 80'])
  brake.close()
  assert.equal(signals.at(-1), 'SIGCONT 80')
})

test('a backend is not paused if decoding keeps up', async () => {
  const { brake, transaction, readAll, signals } = bench()
  readAll()
  for (let i = 0; i < 5; i++) {
    brake.grown(transaction)
    await delay(2)
  }
  brake.close()
  assert.deepEqual(signals, [])
})

test('a paused backend that blocks WAL writes is resumed before decoding catches up', async () => {
  const { brake, transaction, seen, signals } = bench({ locked: true })
  brake.grown(transaction)
  await seen(stop)
  const stops = signals.length
  while (signals.length === stops) await delay(1)
  assert.equal(signals[stops], goOn)
  brake.close()
})

test('no backend stays paused after the node shuts down', async () => {
  const { brake, transaction, seen, signals } = bench()
  brake.grown(transaction)
  await seen(stop)
  brake.close()
  assert.equal(signals.at(-1), goOn)
  brake.grown(transaction)
  await delay(20)
  assert.equal(signals.at(-1), goOn)
})
