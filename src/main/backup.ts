/**
 * Entry point of the process that runs one backup task for the supervisor.
 *
 * @module
 */
import { runWorker } from '../control/backups/worker.ts'

// The channel to the supervisor and abandoned requests to a bucket would keep the process alive.
process.exit(await runWorker(process.argv.slice(2)))
