/**
 * Entry point of `bin/allwrite`.
 *
 * @module
 */
import { exitCodes } from '../control/cli/errors.ts'
import { runCli } from '../control/cli/program.ts'
import { programs } from './supervisor.ts'

const exitWithinMs = 1_000

// The reader may close the pipe early. That must neither print a stack trace nor stop a cluster.
for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)
process.exitCode = await runCli(process.argv, programs)
// A failed or cancelled command has cleaned up. A request that it has abandoned, such as one to S3, must not delay its exit.
if (process.exitCode === exitCodes.failed) setTimeout(() => process.exit(), exitWithinMs).unref()
