#!/usr/bin/env node
/**
 * Measures pg_restore of a schema, for increasing numbers of tables, through the cluster endpoint of two nodes and on one
 * PostgreSQL server. Each table has a serial primary key, which makes nine commands in a dump.
 *
 *   npm run build && node bench/restore-schema.mjs [--tables 200,2000] [-- --single-transaction]
 */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { condaForgeBinDir, libpqEnv, run } from '../dist/testing/tools.js'

const { values: options, positionals: restoreArgs } = parseArgs({
  options: { tables: { type: 'string', default: '200,2000' } },
  allowPositionals: true,
})

/** Runs a client program, and returns its duration in seconds. */
const execute = async (url, tool, args) => {
  const began = performance.now()
  const { code, stderr } = await run(join(condaForgeBinDir() ?? '', tool), args, {
    env: libpqEnv(url),
    msMax: 7_200_000,
  })
  assert.equal(code, 0, stderr)
  return (performance.now() - began) / 1000
}

const dir = mkdtempSync(join(tmpdir(), 'allwrite-schema-'))
const dump = join(dir, 'dump')
const server = await startPlainServer()
const cluster = await startCluster({ nodes: 2 })
try {
  console.log('| tables | PostgreSQL, s | Allwrite, s | ratio |\n|---|---|---|---|')
  for (const tables of options.tables.split(',').map(Number)) {
    await withClient(server.url, async (client) => {
      for (let i = 0; i < tables; i++)
        await client.query(`create table if not exists t${i} (id serial primary key, note text)`)
    })
    await execute(server.url, 'pg_dump', ['-Fc', '-f', dump])
    const seconds = []
    for (const url of [server.url, cluster.url]) {
      await withClient(url, (client) => client.query(`create database restored_${tables}`))
      seconds.push(
        await execute(url, 'pg_restore', ['-d', `restored_${tables}`, '--exit-on-error', ...restoreArgs, dump]),
      )
    }
    console.log(`| ${tables} | ${[...seconds, seconds[1] / seconds[0]].map((value) => value.toFixed(1)).join(' | ')} |`)
  }
} finally {
  await cluster[Symbol.asyncDispose]()
  await server[Symbol.asyncDispose]()
  rmSync(dir, { recursive: true })
}
