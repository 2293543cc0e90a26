#!/usr/bin/env node
/**
 * Measures aws_s3 against MinIO on loopback.
 *
 *   npm run build && node bench/s3.mjs --export-mb 1024 --import-mb 100 --rounds 3
 *
 * - Export: the time, the growth of the agent's resident memory, and whether the object has the bytes of COPY.
 * - Import: the median time, in turn with COPY FROM STDIN of the same file. Both include the commit.
 * - Cancel: the time until a cancelled transfer returns, and the uploads that then remain.
 *
 * MinIO keeps its data in memory, so the machine needs that much free memory for the export.
 */
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { parseArgs } from 'node:util'
import { DeleteObjectCommand, GetObjectCommand, ListMultipartUploadsCommand } from '@aws-sdk/client-s3'
import { from as copyFrom, to as copyTo } from 'pg-copy-streams'
import { addressOf, allow, configureAws, openS3Client, useAwsEndpoints } from '../dist/test/full/aws-peers.js'
import { cancel } from '../dist/testing/cluster-client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { waitForQuiescence } from '../dist/testing/equality.js'
import { outcomeOf } from '../dist/testing/errors.js'
import { startS3 } from '../dist/testing/s3.js'
import { runFor, until } from '../dist/testing/wait.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    'export-mb': { type: 'string', default: '1024' },
    'import-mb': { type: 'string', default: '100' },
    rounds: { type: 'string', default: '3' },
    nodes: { type: 'string', default: '2' },
  },
})
const Bucket = 'backups'
const mebibyte = 1024 * 1024
/** The approximate size of a row in CSV format. */
const rowBytes = 200

/** generate_series() is in the select list, where it stores no rows. */
const queryOf = (mebibytes) => `SELECT id, md5(id::text) AS code, repeat('text, "quoted" ', 8) || id AS note,
  timestamp '2020-01-01' + id * interval '1 s' AS created FROM (SELECT generate_series(1, ${Math.ceil((mebibytes * mebibyte) / rowBytes)}) AS id) s`

const exportTo = (client, key, query) =>
  client.query(`SELECT * FROM aws_s3.query_export_to_s3($1, '${Bucket}', $2, options => 'format csv')`, [query, key])
const importFrom = (client, key) =>
  client.query(`SELECT aws_s3.table_import_from_s3('target', '', '(format csv)', '${Bucket}', $1, 'us-east-1')`, [key])
const read = async (s3, Key) => (await s3.send(new GetObjectCommand({ Bucket, Key }))).Body
const uploadsOf = async (s3, Prefix) =>
  (await s3.send(new ListMultipartUploadsCommand({ Bucket, Prefix }))).Uploads?.length ?? 0

const residentMb = (pid) => (Number(/VmRSS:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))[1]) * 1024) / 1e6

async function secondsOf(work) {
  const began = performance.now()
  await work()
  return (performance.now() - began) / 1000
}

async function hashOf(stream) {
  const hash = createHash('sha256')
  for await (const chunk of stream) hash.update(chunk)
  return hash.digest('hex')
}

/** Run it before any other call, so that the growth includes the worker thread and the SDK. */
async function measureExport(client, s3, pid) {
  const query = queryOf(Number(options['export-mb']))
  const before = residentMb(pid)
  let peak = before
  let bytes = 0
  const sampler = setInterval(() => (peak = Math.max(peak, residentMb(pid))), 20)
  const seconds = await secondsOf(
    async () => (bytes = (await exportTo(client, 'export', query)).rows[0].bytes_uploaded),
  )
  clearInterval(sampler)
  const isEqual =
    (await hashOf(await read(s3, 'export'))) ===
    (await hashOf(client.query(copyTo(`COPY (${query}) TO STDOUT (format csv)`))))
  await s3.send(new DeleteObjectCommand({ Bucket, Key: 'export' }))
  console.log(
    `export of ${(bytes / 1e6).toFixed(0)} MB: ${seconds.toFixed(1)} s, ${isEqual ? 'equal to' : 'DIFFERENT FROM'} COPY`,
  )
  console.log(
    `agent memory: ${before.toFixed(0)} MB before, ${peak.toFixed(0)} MB at the peak, growth ${(peak - before).toFixed(0)} MB`,
  )
  if (!isEqual) process.exitCode = 1
}

async function measureImport(client, s3, cluster) {
  await exportTo(client, 'import', queryOf(Number(options['import-mb'])))
  const file = await buffer(await read(s3, 'import'))
  const chunks = Array.from({ length: Math.ceil(file.length / 65_536) }, (_, index) =>
    file.subarray(index * 65_536, (index + 1) * 65_536),
  )
  const ways = [
    () => pipeline(Readable.from(chunks), client.query(copyFrom('COPY target FROM STDIN (format csv)'))),
    () => importFrom(client, 'import'),
  ]
  const times = ways.map(() => [])
  for (let round = 0; round < Number(options.rounds); round++)
    for (const [index, way] of ways.entries()) {
      times[index].push(await secondsOf(way))
      await client.query('TRUNCATE target')
      await waitForQuiescence(cluster, 600_000)
    }
  const [copy, imported] = times.map(median)
  console.log(
    `import of ${(file.length / 1e6).toFixed(0)} MB: ${imported.toFixed(2)} s, COPY FROM STDIN ${copy.toFixed(2)} s, ratio ${(imported / copy).toFixed(2)}`,
  )
  return imported
}

async function measureCancel(client, name, transfer, untilRunning) {
  const outcome = outcomeOf(transfer)
  await untilRunning()
  const seconds = await secondsOf(() => cancel(client).then(() => outcome))
  console.log(`cancel of an ${name}: ${(seconds * 1000).toFixed(0)} ms, result ${await outcome}`)
}

const service = await startS3()
useAwsEndpoints(addressOf(service))
const s3 = openS3Client()
let cluster
try {
  cluster = await startCluster({ nodes: Number(options.nodes) })
  await configureAws(cluster, { policy: { Statement: allow('s3:*', '*') } })
  const client = await cluster.connect(1)
  await client.query(
    'CREATE EXTENSION aws_s3 CASCADE; CREATE TABLE target (id int PRIMARY KEY, code text, note text, created timestamp)',
  )
  await measureExport(client, s3, cluster.nodes[0].agentPid)
  const importSeconds = await measureImport(client, s3, cluster)
  await measureCancel(client, 'import', importFrom(client, 'import'), () => runFor(importSeconds * 100))
  await measureCancel(client, 'export', exportTo(client, 'cancelled', queryOf(4096)), () =>
    until('the upload has begun', async () => (await uploadsOf(s3, 'cancelled')) > 0),
  )
  console.log(`unfinished uploads after the cancel: ${await uploadsOf(s3, 'cancelled')}`)
  await client.end()
} finally {
  s3.destroy()
  await service[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
}
