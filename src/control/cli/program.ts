/**
 * The command line, `allwrite <command>`. Data goes to stdout and everything else to stderr. Every option of `up` and
 * `proxy` except `--no-pool` has an environment variable `ALLWRITE_…`.
 *
 * @module
 */
import { Command, CommanderError } from 'commander'
import { addLogs } from './commands/logs.ts'
import { addConfig } from './commands/config.ts'
import type { Programs } from '../supervisor/supervisor.ts'
import { formatCliError, exitCodes } from './errors.ts'
import { addAdd } from './commands/add.ts'
import { addBacktrack, addHistory } from './commands/backtrack.ts'
import { addBackup } from './commands/backups/backup.ts'
import { addClone } from './commands/backups/clone.ts'
import { addClusterVersion } from './commands/upgrade/cluster-version.ts'
import { addConsole } from './commands/console.ts'
import { addDemo } from './commands/demo.ts'
import { addDrain } from './commands/drain.ts'
import { addWriteNode } from './commands/write-node.ts'
import { addImport } from './commands/import/command.ts'
import { addJoin } from './commands/join.ts'
import { addKey } from './commands/aws/key.ts'
import { addKill } from './commands/kill.ts'
import { addNodeCommand } from './commands/node.ts'
import { examples } from './option.ts'
import { addOptionChecks } from './option-checks.ts'
import { addPause } from './commands/pause.ts'
import { addProxy } from './commands/proxy.ts'
import { addPsql } from './commands/psql.ts'
import { addRegionChanges } from './region-changes.ts'
import { addLost } from './lost.ts'
import { addRecover } from './commands/recover.ts'
import { addReload } from './commands/reload.ts'
import { addRemove } from './commands/remove.ts'
import { addRestart } from './commands/restart.ts'
import { addRestore } from './commands/backups/restore.ts'
import { addRotate } from './commands/rotate.ts'
import { addStart } from './commands/start.ts'
import { addStatus } from './commands/status.ts'
import { addStop } from './commands/stop.ts'
import { addToken } from './commands/token.ts'
import { addTransactions } from './commands/undo/transactions.ts'
import { addUndo } from './commands/undo/undo.ts'
import { addUp } from './commands/up.ts'
import { addUpgrade } from './commands/upgrade/upgrade.ts'
import { addVerifyNodes } from './commands/verify-nodes/command.ts'

/**
 * Runs one command.
 * @param argv as `process.argv`
 * @returns the exit code
 */
export async function runCli(argv: readonly string[], programs: Programs): Promise<number> {
  let exitCode: number = exitCodes.done
  const program = new Command('allwrite')
    .description('Allwrite is multi-master replication for PostgreSQL.')
    .version(programs.release)
    .exitOverride()
    .configureOutput({ outputError: (text, write) => write(`allwrite: ${text}`) })
    .addHelpText(
      'after',
      examples(
        'allwrite demo',
        'allwrite up',
        'allwrite psql n2',
        'allwrite status',
        'allwrite kill n1',
        'allwrite stop',
      ),
    )
  addCommands(program, programs, (code) => (exitCode = code))
  addOptionChecks(program)
  pointToHelp(program, 'allwrite')
  try {
    await program.parseAsync(withDataAfterCommand(program, argv.slice(2)), { from: 'user' })
    return exitCode
  } catch (thrown) {
    // commander has already printed its own errors. --help and --version also arrive here, with exit code 0.
    if (thrown instanceof CommanderError) return thrown.exitCode === 0 ? exitCodes.done : exitCodes.usage
    process.stderr.write(formatCliError(thrown))
    return exitCodes.failed
  }
}

function addCommands(program: Command, programs: Programs, done: (exitCode: number) => void): void {
  addUp(program, programs, done)
  addDemo(program, programs, done)
  addNodeCommand(program, programs, done)
  addToken(program)
  addJoin(program, programs, done)
  addStatus(program, done)
  addLogs(program, done)
  addConsole(program)
  addStop(program)
  addKill(program)
  addStart(program)
  addAdd(program)
  addRecover(program)
  const region = program.command('region').description('manage regions')
  addRegionChanges(region)
  addLost(region)
  addLost(program)
  addReload(program)
  addConfig(program)
  addRemove(program)
  addRestart(program)
  addRotate(program)
  addUpgrade(program, programs)
  addClusterVersion(program)
  addDrain(program)
  addWriteNode(program)
  addPause(program)
  addProxy(program, programs)
  addPsql(program, done)
  addVerifyNodes(program, done)
  addBacktrack(program)
  addHistory(program)
  addTransactions(program)
  addUndo(program)
  addBackup(program)
  addRestore(program)
  addClone(program)
  addImport(program, done)
  addKey(program)
  program
    .command('version')
    .description('print the release')
    .action(() => void process.stdout.write(`${programs.release}\n`))
}

/** Makes the usage errors of each command refer to that command's help. */
function pointToHelp(command: Command, path: string): void {
  command.showHelpAfterError(`(see "${path} --help")`)
  for (const child of command.commands) pointToHelp(child, `${path} ${child.name()}`)
}

/** Accepts `allwrite --data DIR status` as `allwrite status --data DIR`. */
function withDataAfterCommand(program: Command, words: readonly string[]): readonly string[] {
  const data = words.slice(0, words[0] === '--data' ? 2 : words[0]?.startsWith('--data=') ? 1 : 0)
  const rest = words.slice(data.length)
  const depthOf = (command: Command, at: number): number => {
    const child = command.commands.find((one) => [one.name(), ...one.aliases()].includes(rest[at] ?? ''))
    return child === undefined ? at : depthOf(child, at + 1)
  }
  return rest.toSpliced(depthOf(program, 0), 0, ...data)
}
