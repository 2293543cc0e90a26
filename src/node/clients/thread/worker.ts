/**
 * The entry point of a session thread that is not the main thread.
 *
 * @module
 */
import { runWorker } from '../../../threads/thread.ts'
import { startSessionThread } from './thread.ts'

await runWorker(startSessionThread)
