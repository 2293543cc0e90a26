/**
 * `allwrite demo`: runs a bank workload on a temporary cluster, and prints a link to the web console, where the user can
 * kill nodes and see the effect. The cluster is deleted when the command ends.
 *
 * @module
 */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Command } from 'commander'
import { createColors } from 'picocolors'
import type { DemoFigures } from '../../../console/api.ts'
import { nodesMax, parseBasePort, parseDuration, parseNodes, parseSize } from '../../config/options.ts'
import { findFreeBasePort } from '../../config/ports.ts'
import { pathsOf } from '../../data-dir/cluster-dir.ts'
import { wantsColor } from '../../events.ts'
import { fieldsOf } from '../../json.ts'
import type { Programs, Supervisor } from '../../supervisor/supervisor.ts'
import { checkedOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'
import { pgBinOption } from '../pg-bin.ts'
import { readRunOptions } from '../run-options.ts'
import { runSupervisor } from './up.ts'

/** Far from the default ports, so that the user can start an ordinary cluster beside the demo. */
const firstBasePort = 25_432

/** A backtrack window for the time travel page, and a journal that fits into a small temporary file system. */
const clusterOptions = {
  backtrackWindow: parseDuration('1h'),
  journalRetain: parseSize('256MiB'),
  journalCap: parseSize('1GiB'),
}

export function addDemo(program: Command, programs: Programs, done: (exitCode: number) => void): void {
  program
    .command('demo')
    .description('run a bank workload on a temporary cluster, and watch failovers in the web console')
    .addOption(checkedOption('--nodes <n>', `number of nodes, 1 to ${nodesMax}`, undefined, parseNodes).default(3))
    .addOption(
      checkedOption(
        '--base-port <port>',
        'search for free ports from this one upwards',
        undefined,
        parseBasePort,
      ).default(firstBasePort),
    )
    .addOption(pgBinOption().env('ALLWRITE_PG_BIN'))
    .addHelpText('after', examples('allwrite demo', 'allwrite demo --nodes 5'))
    .action(async (options: unknown) => done(await runDemo(fieldsOf(options), programs)))
}

async function runDemo(fields: Readonly<Record<string, unknown>>, programs: Programs): Promise<number> {
  const { BankThread } = await import('../../../console/demo/bank-thread.ts')
  const bank = new BankThread()
  const basePort = await findFreeBasePort(Number(fields['basePort']))
  // runSupervisor handles these signals while the cluster runs. One that arrives later must not prevent the clean-up.
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => undefined)
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-demo-'))
  try {
    // Under root, the servers run as another user, who must be able to reach their directories.
    chmodSync(dir, 0o711)
    writeFileSync(pathsOf(dir).settings, "shared_preload_libraries = 'pg_stat_statements'\n")
    const options = readRunOptions({ ...fields, ...clusterOptions, basePort, data: dir })
    return await runSupervisor({ ...options, demo: () => bank.figures }, false, programs, {
      run(supervisor) {
        printProgress('starting the bank workload')
        return bank.run(supervisor.status().cluster, () => {
          if (supervisor.status().state === 'up') process.stdout.write(describeDemo(supervisor, bank.figures))
        })
      },
      stop: () => bank.stop(),
    })
  } finally {
    bank.stop()
    rmSync(dir, { recursive: true, force: true })
    printProgress(`removed ${dir}`)
    process.stdout.write(describeResult(bank.figures))
  }
}

function describeDemo(supervisor: Supervisor, { clients }: DemoFigures): string {
  const paint = createColors(wantsColor(process.stdout))
  const { dir, nodes } = supervisor.status()
  const row = (name: string, value: string): string => `  ${paint.dim(name.padEnd(10))}${value}`
  return [
    '',
    `  ${paint.bold(paint.green('Allwrite demo'))}  ${clients} clients are transferring money on ${nodes.length} node${nodes.length === 1 ? '' : 's'}`,
    '',
    '  Open this one-time link, and kill a node or undo a mistake:',
    '',
    `    ${paint.cyan(supervisor.createConsoleLink())}`,
    '',
    row('New link', `allwrite console --data ${dir}`),
    row('SQL', `allwrite psql --data ${dir}`),
    row('Stop', 'Ctrl-C, which deletes the cluster'),
    '',
    '',
  ].join('\n')
}

function describeResult({
  acknowledgedTransfers,
  clientErrors,
  longestPauseMs,
  audit,
  expectedTotal,
}: DemoFigures): string {
  if (audit === null) return ''
  return [
    '',
    `  Acknowledged transfers  ${acknowledgedTransfers} (${audit.missingTransfers} missing at the last audit)`,
    `  Client errors           ${clientErrors}`,
    `  Longest pause           ${longestPauseMs} ms`,
    `  Audited total           ${audit.total} (expected ${expectedTotal})`,
    `  Wrong balances          ${audit.wrongBalances}`,
    `  Wrong email addresses   ${audit.wrongEmails}`,
    '',
  ].join('\n')
}
