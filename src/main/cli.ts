/**
 * Entry point of `bin/allwrite`.
 *
 * @module
 */
import { join } from 'node:path'
import { runCli } from '../control/cli/program.ts'
import { readJson } from '../control/json.ts'
import type { Programs } from '../control/processes/programs.ts'
import { readBuildId } from '../installation/build-id.ts'
import { entryPointPath, packageRoot } from '../installation/paths.ts'

const exitWithinMs = 1_000

const programs: Programs = {
  journal: entryPointPath('journal'),
  agent: entryPointPath('agent'),
  proxy: entryPointPath('proxy'),
  link: entryPointPath('link'),
  cli: entryPointPath('cli'),
  backup: entryPointPath('backup'),
  template: entryPointPath('template'),
  release: String(readJson(join(packageRoot, 'package.json'))?.['version']),
  get build() {
    return readBuildId()
  },
}

// The reader may close the pipe early. That must neither print a stack trace nor stop a cluster.
for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)
process.exitCode = await runCli(process.argv, programs)
// The command has cleaned up. Once its output is written, a request that it has abandoned, such as one to S3 or to a machine that is
// cut off, must not delay its exit.
process.stdout.write('', () => process.stderr.write('', () => setTimeout(() => process.exit(), exitWithinMs).unref()))
