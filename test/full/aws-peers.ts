/** A cluster whose AWS endpoints are all on loopback, and a function service that the tests control. */
import { once } from 'node:events'
import { readFileSync, readdirSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingHttpHeaders, type ServerResponse } from 'node:http'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { S3Client } from '@aws-sdk/client-s3'
import type { Client } from 'pg'
import type { Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { freePorts } from '#testing/ports.ts'
import { signal } from '#testing/processes.ts'
import { s3Env, type TestS3 } from '#testing/s3.ts'
import { condaForgeBinDir, libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

export interface FunctionCall {
  /** The name of a Lambda function, or the path of an HTTP function. */
  readonly name: string
  readonly url: string
  readonly headers: IncomingHttpHeaders
  readonly body: string
}

export type FunctionHandler = (call: FunctionCall, response: ServerResponse) => unknown

export interface FunctionService extends AsyncDisposable {
  readonly address: string
  /** Every request that has arrived since the last `reset`. */
  readonly calls: readonly FunctionCall[]
  /** Forgets the calls. The handler runs before each response, which echoes the request unless the handler has sent one. */
  reset(handler?: FunctionHandler): void
}

/** Speaks Lambda's Invoke protocol. Unlike the runtime emulator, it can count requests, hang and fail. */
export async function startFunctionService(): Promise<FunctionService> {
  const calls: FunctionCall[] = []
  let handle: FunctionHandler | undefined
  const respond = async (url: string, headers: IncomingHttpHeaders, body: string, response: ServerResponse) => {
    const call = { name: decodeURIComponent(/functions\/([^/]+)/.exec(url)?.[1] ?? url), url, headers, body }
    calls.push(call)
    await handle?.(call, response)
    if (response.headersSent || response.destroyed) return
    const status = { Event: 202, DryRun: 204 }[String(headers['x-amz-invocation-type'])] ?? 200
    response.writeHead(status, { 'X-Amz-Executed-Version': '$LATEST' }).end(status === 200 ? body : undefined)
  }
  const server = createServer((request, response) => {
    // A killed node cuts its request short.
    text(request).then(
      (body) => respond(request.url ?? '', request.headers, body, response),
      () => undefined,
    )
  })
  const port = await freePorts(1)
  await once(server.listen(port, '127.0.0.1'), 'listening')
  return {
    address: `127.0.0.1:${port}`,
    calls,
    reset(handler) {
      calls.length = 0
      handle = handler
    },
    async [Symbol.asyncDispose]() {
      server.closeAllConnections()
      await new Promise((resolve) => server.close(resolve))
    },
  }
}

/** Replaces this process's AWS configuration, which a cluster inherits, with dummy keys and loopback endpoints. */
export function useAwsEndpoints(address: string, lambdaAddress = address): void {
  for (const name of Object.keys(process.env)) if (name.startsWith('AWS_')) delete process.env[name]
  Object.assign(process.env, s3Env(address), { AWS_ENDPOINT_URL_LAMBDA: `http://${lambdaAddress}` })
}

export const addressOf = (s3: TestS3): string => new URL(s3.env['AWS_ENDPOINT_URL'] ?? '').host

/** Returns a client for the endpoint of {@link useAwsEndpoints}. */
export const openS3Client = (): S3Client =>
  new S3Client({ forcePathStyle: true, requestChecksumCalculation: 'WHEN_REQUIRED' })

export const allow = (Action: string | string[], Resource: string | string[]) => ({ Effect: 'Allow', Action, Resource })

export async function configureAws(cluster: Cluster, config: object): Promise<void> {
  writeFileSync(join(cluster.dir, 'aws.json'), JSON.stringify(config))
  await cluster.command(['reload'])
}

/** Returns the first column of the first row. */
export const valueOf = async (client: Client, sql: string, values: unknown[] = []): Promise<unknown> =>
  (await client.query({ text: sql, values, rowMode: 'array' })).rows[0]?.[0]

/** An expression for the number of the node that evaluates it. */
export const currentNodeSql = String.raw`substring(current_setting('data_directory') from 'n(\d+)/pgdata$')::int`

/** Kills a node's agent, and waits until the supervisor has restarted it. */
export async function crash(cluster: Cluster, node: number): Promise<void> {
  const pidOf = async () => (await cluster.status()).find(({ id }) => id === `n${node}`)?.agentPid
  const pid = await pidOf()
  if (!pid) throw new Error(`n${node} is not running`)
  signal(pid, 'SIGKILL')
  await until('the agent is replaced', async () => (await pidOf()) !== pid)
  await waitForAllServing(cluster)
}

/** Returns a plain-text dump. The machine's own pg_dump may be older than the server. */
export async function dumpOf(url: string): Promise<string> {
  const { code, stdout, stderr } = await run(join(condaForgeBinDir() ?? '', 'pg_dump'), [], { env: libpqEnv(url) })
  if (code !== 0) throw new Error(stderr)
  return stdout
}

/** Returns the text of all logs of the cluster's processes. */
export const logsOf = ({ dir, nodes }: Cluster): string =>
  [dir, ...nodes.map(({ id }) => join(dir, id))]
    .flatMap((parent) => readdirSync(parent).map((name) => join(parent, name)))
    .filter((path) => path.endsWith('.log'))
    .map((path) => readFileSync(path, 'utf8'))
    .join('\n')
