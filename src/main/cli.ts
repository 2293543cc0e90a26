/**
 * Entry point of `bin/allwrite`.
 *
 * @module
 */
import { runCli } from '../control/cli/program.ts'
import { programs } from './supervisor.ts'

// The reader may close the pipe early. That must neither print a stack trace nor stop a cluster.
for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)
process.exitCode = await runCli(process.argv, programs)
