/** A client of the JavaScript SDK for a test cluster's RDS API. It checks every response against the SDK's schemas. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { RDS } from '@aws-sdk/client-rds'
import { awsEnv, type TestKey } from '#testing/aws-clients.ts'
import type { Cluster } from '#testing/cluster.ts'

export interface RdsAccess {
  readonly http: string
  readonly aws: TestKey & { readonly resourceId: string }
}

export const rdsAccessOf = async (cluster: Cluster): Promise<RdsAccess> =>
  JSON.parse(await cluster.command(['status', '--json']))

/** Counts the values in a parsed response, and fails for one that has the wrong type. */
function countValues(value: unknown): number {
  if (value instanceof Date || typeof value === 'number') assert(!Number.isNaN(Number(value)))
  if (typeof value !== 'object' || value === null || value instanceof Date)
    return value === undefined || value === '' ? 0 : 1
  return Object.values(value).reduce((sum: number, field) => sum + countValues(field), 0)
}

export function rdsClient(endpoint: string, { accessKeyId, secretAccessKey }: TestKey, more: object = {}): RDS {
  Object.assign(process.env, awsEnv(endpoint))
  const client = new RDS({ endpoint, credentials: { accessKeyId, secretAccessKey }, maxAttempts: 1, ...more })
  const documents = new WeakMap<object, string>()
  client.middlewareStack.add(
    (next, context) => async (args) => {
      const result = await next(args)
      const { response } = result
      assert(
        typeof response === 'object' && response !== null && 'body' in response && response.body instanceof Readable,
      )
      const xml = await text(response.body)
      documents.set(context, xml)
      response.body = Readable.from([Buffer.from(xml)])
      return result
    },
    { step: 'deserialize', priority: 'low' },
  )
  // The SDK silently drops an element that its schema does not know.
  client.middlewareStack.add(
    (next, context) => async (args) => {
      const result = await next(args)
      const xml = documents.get(context)?.replace(/<ResponseMetadata>.*<\/ResponseMetadata>/, '') ?? assert.fail()
      assert.equal(countValues({ ...result.output, $metadata: undefined }), xml.match(/>[^<]+<\//g)?.length ?? 0, xml)
      return result
    },
    { step: 'initialize' },
  )
  return client
}

/** The options for the SDK's waiters. */
export const waiting = (client: RDS) => ({ client, minDelay: 0.1, maxDelay: 0.5, maxWaitTime: 180 })

/** Returns the error code with which the API rejects a call. */
export const codeOf = (call: Promise<unknown>): Promise<unknown> =>
  call.then(
    () => 'ok',
    (error: Error) => ('Code' in error ? error.Code : Promise.reject(error)),
  )
