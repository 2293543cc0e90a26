/**
 * `allwrite verify`: compares the nodes, and repairs those that differ. One node coordinates the run, and the command polls
 * that node's HTTP API.
 *
 * @module
 */
import { request } from 'node:http'
import { json } from 'node:stream/consumers'
import { Option, type Command } from 'commander'
import { AllwriteError } from '../../../../core/errors.ts'
import { parseNodeName } from '../../../../core/ids.ts'
import {
  type VerificationReport,
  type VerifyCommand,
  type VerifyOptions,
  type VerifyResponse,
} from '../../../../core/verification.ts'
import { database as firstDatabase, listenHost, nodePort } from '../../../config/options.ts'
import { readClusterFile, readSecrets } from '../../../data-dir/cluster-dir.ts'
import { deriveHttpToken } from '../../../http/http-access.ts'
import { fieldsOf } from '../../../json.ts'
import { exitCodes } from '../../errors.ts'
import { notRunningError } from '../../../processes/unattended.ts'
import { createInterruptSignal, printProgress } from '../../../terminal.ts'
import { checkedOption, dataOption, examples } from '../../option.ts'
import { readStatus } from '../status.ts'
import { formatReport } from './report.ts'

/** The timeout of a request to the coordinator, and the minimum interval between progress lines, in ms. */
const responseMsMax = 60_000
const progressEveryMs = 2_000

type Send = (command: VerifyCommand) => Promise<VerifyResponse>

export function addVerifyNodes(program: Command, done: (exitCode: number) => void): void {
  program
    .command('verify')
    .description(
      'compare the schema and rows of all nodes, and repair the nodes that disagree with the majority; exit with code 4 if nodes differed, or 5 if something was not checked',
    )
    .option('--table <name>', 'compare only the rows of this table and its partitions')
    .option('--database <name>', `compare only this database (default: all, or ${firstDatabase} with --table)`)
    .addOption(
      checkedOption('--trust <node>', 'node whose data is correct if there is no majority', undefined, parseNode),
    )
    .option('--amcheck', 'also check the B-tree indexes of each node for corruption')
    .option('--fast', 'scan without a throttle, which can slow down clients')
    .addOption(new Option('--json', 'print the result as JSON').env('ALLWRITE_JSON'))
    .addOption(dataOption())
    .addHelpText(
      'after',
      examples('allwrite verify', 'allwrite verify --table accounts --json', 'allwrite verify --trust n1'),
    )
    .action(async (options: unknown) => {
      const { data, table, trust, amcheck, fast, json: asJson, ...rest } = fieldsOf(options)
      const database = rest['database'] ?? (table === undefined ? undefined : firstDatabase)
      const report = await verify(await connect(String(data)), {
        ...(typeof database === 'string' && { database }),
        ...(typeof table === 'string' && { table }),
        ...(typeof trust === 'number' && { trust }),
        amcheck: amcheck === true,
        fast: fast === true,
      })
      process.stdout.write(asJson === undefined ? formatReport(report) : `${JSON.stringify(report)}\n`)
      done(report.outcome === 'equal' ? exitCodes.done : exitCodes[report.outcome])
    })
}

function parseNode(text: string): number {
  const node = parseNodeName(text)
  if (node === undefined) throw new AllwriteError('configuration', 'Expected a node name, such as n1.')
  return node
}

/** Chooses the coordinator: a serving node, on this machine if possible. Every node has a port on every machine. */
async function connect(data: string): Promise<Send> {
  const status = await readStatus(data)
  const [file, secrets] = [readClusterFile(status.dir), readSecrets(status.dir)]
  if (status.state === 'down' || file === undefined || secrets === undefined) throw notRunningError(data)
  const serving = status.nodes.filter(({ state }) => state === 'serving').map(({ id }) => Number(id.slice(1)))
  const node = serving.find((number) => file.members.includes(number)) ?? serving[0]
  if (node === undefined)
    throw new AllwriteError('unavailable', 'no node is serving', { hint: 'See "allwrite status".' })
  const headers = {
    authorization: `Bearer ${deriveHttpToken(secrets.agentSecret)}`,
    'content-type': 'application/json',
  }
  const target = { host: listenHost, port: nodePort(file.basePort, node), path: '/verify', method: 'POST', headers }
  return async (command) => {
    const { statusCode, body } = await new Promise<{ statusCode: number | undefined; body: unknown }>(
      (resolve, reject) => {
        request({ ...target, agent: false, signal: AbortSignal.timeout(responseMsMax) }, (response) => {
          json(response).then((parsed) => resolve({ statusCode: response.statusCode, body: parsed }), reject)
        })
          .on('error', reject)
          .end(JSON.stringify(command))
      },
    ).catch((cause: unknown) => {
      const hint = 'Check "allwrite status", and run the command again.'
      throw new AllwriteError('unavailable', `n${node}, which coordinates the verification, did not respond`, {
        hint,
        cause,
      })
    })
    if (statusCode === 200) return body as VerifyResponse
    const { message, detail, hint } = fieldsOf(body)
    const text = (value: unknown): string | undefined => (typeof value === 'string' ? value : undefined)
    throw new AllwriteError('unavailable', String(message), { detail: text(detail), hint: text(hint) })
  }
}

async function verify(send: Send, options: VerifyOptions): Promise<VerificationReport> {
  const interrupted = createInterruptSignal()
  const { run } = await send({ action: 'start', ...options })
  for (let shown = { progress: '', ms: -Infinity }; ;) {
    const { progress, report } = await send({ action: interrupted.aborted ? 'cancel' : 'poll', run })
    if (report !== undefined) return report
    if (progress === shown.progress || performance.now() - shown.ms < progressEveryMs) continue
    printProgress(progress)
    shown = { progress, ms: performance.now() }
  }
}
