/**
 * The entry point of the thread that runs the bank (bank-thread.ts).
 *
 * @module
 */
import { parentPort, workerData } from 'node:worker_threads'
import { Bank } from './bank.ts'

const reportEveryMs = 100

const bank = new Bank(workerData as string)
await bank.start()
setInterval(() => parentPort?.postMessage(bank.figures(), []), reportEveryMs)
