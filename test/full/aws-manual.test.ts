/** Runs the examples of docs/aws.md and docs/aurora.md against MinIO and the Lambda runtime interface emulator. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { accessSync, constants, readFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { test } from 'node:test'
import { CreateBucketCommand } from '@aws-sdk/client-s3'
import { needsPackages, provideBinDir } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { freePorts } from '#testing/ports.ts'
import { signal, withDescendants } from '#testing/processes.ts'
import { needsS3, startS3 } from '#testing/s3.ts'
import { until } from '#testing/wait.ts'
import { addressOf, configureAws, openS3Client, useAwsEndpoints, valueOf } from './aws-peers.ts'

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

/** The emulator's only function is named `function`. */
const blocksOf = (page: string, language: string): string[] =>
  [
    ...readFileSync(new URL(`../../../docs/${page}`, import.meta.url), 'utf8').matchAll(
      new RegExp(`\`\`\`${language}\n([^]*?)\`\`\``, 'g'),
    ),
  ].map(([, block = '']) => block.replaceAll(/(?<=invoke\('|arn\('|function:|\{ ")orders\b/g, 'function'))

test(
  'the examples of the S3 and Lambda manual and of Coming from Aurora work',
  { skip: needsCluster || needsS3 || needsPackages(emulator) },
  async () => {
    await using service = await startS3()
    await using lambda = await startEmulator()
    useAwsEndpoints(addressOf(service), lambda.address)
    const s3 = openS3Client()
    await s3.send(new CreateBucketCommand({ Bucket: 'shop' }))
    s3.destroy()
    await using cluster = await startCluster({ nodes: 2 })
    await configureAws(cluster, JSON.parse(blocksOf('aws.md', 'json')[0] ?? ''))
    await withClient(cluster.url, async (client) => {
      await client.query('set aws_lambda.request_timeout_ms = 60000')
      for (const block of [...blocksOf('aws.md', 'sql'), ...blocksOf('aurora.md', 'sql')]) {
        // As psql does, send each statement separately.
        for (const statement of block.split(
          /(?<=;) *(?:--.*)?\n(?= *(?:CREATE|GRANT|SELECT|INSERT|DELETE|BEGIN;|COMMIT|ROLLBACK)|\n)/,
        ))
          await client.query(statement)
        // The emulator runs one invocation at a time.
        await until(
          'the events are sent',
          async () => (await valueOf(client, 'select count(*) from allwrite.lambda_events')) === '0',
        )
      }
      for (const table of ['archive', 'old_orders'])
        assert.deepEqual(await valueOf(client, `select array_agg(t::text order by id) from ${table} t`), [
          '(1,tea)',
          '(2,coffee)',
        ])
      const { rows } = await client.query<{ payload: readonly { id?: number; eventId?: string }[] }>(
        `select payload from aws_lambda.invoke('function', '{}'::json)`,
      )
      const received = rows[0]?.payload.slice(0, -1).map(({ id, eventId }) => `${eventId ? 'event' : 'call'} ${id}`)
      assert.deepEqual(received, ['call 1', 'event 3', 'call 1', 'event 5'])
    })
    await assertAllEqual(cluster)
  },
)
