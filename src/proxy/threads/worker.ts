/**
 * The entry point of a proxy thread that is not the main thread.
 *
 * @module
 */
import { runWorker } from '../../threads/thread.ts'
import { startProxyThread } from './thread.ts'

await runWorker(startProxyThread)
