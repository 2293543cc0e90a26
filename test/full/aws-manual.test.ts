/**
 * Runs the code blocks of docs/aurora.md, docs/aws.md and docs/iam.md on one cluster, against MinIO and the Lambda runtime
 * interface emulator. Only the cluster's port is replaced.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { accessSync, chmodSync, constants, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { CreateBucketCommand } from '@aws-sdk/client-s3'
import { awsCli, awsEnv, needsPackages, provideBinDir, runAws, tlsArguments } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { freePorts } from '#testing/ports.ts'
import { signal, withDescendants } from '#testing/processes.ts'
import { needsS3, startS3 } from '#testing/s3.ts'
import { libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { addressOf, configureAws, openS3Client, startFunctionService, useAwsEndpoints, valueOf } from './aws-peers.ts'

const emulator = {
  name: 'aws-lambda-runtime-interface-emulator',
  title: 'the Lambda runtime interface emulator',
  version: '1.34',
  program: 'aws-lambda-rie',
  // Without its address options, the program would listen on all addresses, even with --help.
  verify: async (programs: string) => accessSync(join(programs, 'aws-lambda-rie'), constants.X_OK),
}

/** A custom Lambda runtime. Its function returns all payloads that it has received. */
const runtime = `
  const api = 'http://' + process.env.AWS_LAMBDA_RUNTIME_API + '/2018-06-01/runtime/invocation/'
  for (const received = []; ; ) {
    const next = await fetch(api + 'next')
    received.push(await next.json())
    await fetch(api + next.headers.get('lambda-runtime-aws-request-id') + '/response', { method: 'POST', body: JSON.stringify(received) })
  }`

async function startEmulator(): Promise<AsyncDisposable & { readonly address: string }> {
  const port = await freePorts(2)
  const address = `127.0.0.1:${port}`
  const addresses = ['--runtime-interface-emulator-address', address, '--runtime-api-address', `127.0.0.1:${port + 1}`]
  const program = join(await provideBinDir(emulator), emulator.program)
  const child = spawn(program, [...addresses, process.execPath, '--input-type=module', '--eval', runtime], {
    env: { AWS_EC2_METADATA_DISABLED: 'true' },
    stdio: 'ignore',
  })
  const exited = once(child, 'exit')
  await until('the emulator listens', async () => {
    const socket = connect(port, '127.0.0.1')
    return once(socket, 'connect').then(
      () => Boolean(socket.destroy()),
      () => false,
    )
  })
  return {
    address,
    async [Symbol.asyncDispose]() {
      for (const { pid } of withDescendants(child.pid === undefined ? [] : [child.pid])) signal(pid, 'SIGKILL')
      await exited
    },
  }
}

interface Block {
  readonly language: string
  readonly text: string
}

const readPage = (page: string): string => readFileSync(new URL(`../../../docs/${page}`, import.meta.url), 'utf8')

/** Returns the blocks in the README's order of the pages. The first page sends the reader to the set-up in the second. */
function readBlocks(): Block[] {
  const [setUp, rest] = readPage('aws.md').split('\n## Export a query to S3\n')
  assert(rest !== undefined)
  // The shell commands of this page migrate from another server, and have their own test.
  const aurora = readPage('aurora.md').replaceAll(/```sh\n[^]*?```/g, '')
  const pages = [setUp, aurora, rest, readPage('iam.md')].join('\n')
  return [...pages.matchAll(/```(\w+)\n([^]*?)```/g)].map(([, language = '', text = '']) => ({ language, text }))
}

/** Returns a function that does with a block what the pages tell the reader to do, and returns the output. */
async function createReader(cluster: Cluster, dir: string): Promise<(block: Block) => Promise<string>> {
  const status: { http: string; aws: { resourceId: string } } = JSON.parse(await cluster.command(['status', '--json']))
  const env = { ...awsEnv(status.http), ALLWRITE_DATA: cluster.dir, RESOURCE_ID: status.aws.resourceId, ROLE: 'app' }
  // The emulator's first invocation starts its runtime.
  const psqlEnv = { ...libpqEnv(cluster.url), PGOPTIONS: '-c aws_lambda.request_timeout_ms=60000' }
  const shellSetUp = `set -e; cd '${dir}'; PATH='${dirname(allwriteBin)}':$PATH\n`
  const config = {}
  return async ({ language, text }) => {
    if (language === 'json') {
      const members: object = JSON.parse(text)
      if ('Statement' in members) writeFileSync(join(dir, 'policy.json'), text)
      else await configureAws(cluster, Object.assign(config, members))
      return ''
    }
    assert.match(language, /^(?:sql|sh)$/)
    const { code, stdout, stderr } = await (language === 'sql'
      ? run('psql', ['-X', '-v', 'ON_ERROR_STOP=1'], { input: text, env: psqlEnv })
      : runAws(shellSetUp + text.replaceAll('15432', new URL(cluster.url).port), env))
    assert.equal(code, 0, `${text}\n${stderr}`)
    for (const [, name = '', value] of stdout.matchAll(/^(AWS_\w+)=(.+)$/gm)) Object.assign(env, { [name]: value })
    return stdout
  }
}

test(
  'the examples of the Aurora, S3 and Lambda, and IAM pages work as printed, in the order of the pages',
  { skip: needsCluster || needsS3 || needsPackages(emulator, awsCli) },
  async (context) => {
    const dir = mkdtempSync(join(tmpdir(), 'allwrite-aws-manual-'))
    context.after(() => rmSync(dir, { recursive: true }))
    chmodSync(dir, 0o755)
    await using service = await startS3()
    await using lambda = await startEmulator()
    await using gateway = await startFunctionService()
    // The emulator's only function is named `function`.
    gateway.reset(async ({ url, body }, response) => {
      const reply = await fetch(`http://${lambda.address}${url.replace('/orders/', '/function/')}`, {
        method: 'POST',
        body,
      })
      response.writeHead(reply.status).end(await reply.text())
    })
    useAwsEndpoints(addressOf(service), gateway.address)
    const s3 = openS3Client()
    await s3.send(new CreateBucketCommand({ Bucket: 'shop' }))
    s3.destroy()
    await using cluster = await startCluster({ nodes: 2, args: await tlsArguments(dir) })
    const follow = await createReader(cluster, dir)
    await withClient(cluster.url, async (client) => {
      assert.equal(await valueOf(client, 'show aws_lambda.connect_timeout_ms'), '1000')
      assert.equal(await valueOf(client, 'show aws_lambda.request_timeout_ms'), '3000')
      await client.query(`set allwrite.consistency = 'cluster'; set aws_lambda.request_timeout_ms = 60000`)
      let output = ''
      for (const block of readBlocks()) {
        output += await follow(block)
        // The emulator runs one invocation at a time.
        await until(
          'the events are sent',
          async () => (await valueOf(client, 'select count(*) from allwrite.lambda_events')) === '0',
        )
      }
      assert.match(output, /current_user \n-+\n app\n/)
      assert.match(output, /^k8s-aws-v1\./m)
      for (const table of ['archive', 'old_orders'])
        assert.deepEqual(await valueOf(client, `select array_agg(t::text order by id) from ${table} t`), [
          '(1,tea)',
          '(2,coffee)',
        ])
      const { rows } = await client.query<{ payload: readonly { id?: number; eventId?: string }[] }>(
        `select payload from aws_lambda.invoke('orders', '{}'::json)`,
      )
      const received = rows[0]?.payload.slice(0, -1).map(({ id, eventId }) => `${eventId ? 'event' : 'call'} ${id}`)
      assert.deepEqual(received, ['call 1', 'event 5', 'call 1', 'event 3'])
    })
    await assertAllEqual(cluster)
  },
)
