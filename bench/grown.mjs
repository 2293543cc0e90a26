#!/usr/bin/env node
/**
 * Loads a large database into two nodes, adds a third, and verifies, backs up and restores it, beside one writer. Prints the time of
 * each step, the longest wait of the writer, and the peak memory of the agents, which must not depend on the size.
 *
 *   npm run build && node bench/grown.mjs [--mib 5120]
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { connectTo } from '../dist/testing/cluster-client.js'
import { allwriteBin, startCluster } from '../dist/testing/cluster.js'
import { libpqEnv } from '../dist/testing/tools.js'
import { takePeakMiB } from './peak-memory.mjs'

const { values: options } = parseArgs({ options: { mib: { type: 'string', default: '5120' } } })
/** Each row fills a quarter of a page. One COPY loads 512 MiB. */
const rowCount = Number(options.mib) * 512
const rowsPerCopy = 512 * 512

/** Runs a program, whose progress appears on this terminal. */
const execute = async (program, args, { env, input = [] } = {}) => {
  const child = spawn(program, args, { env: { ...process.env, ...env }, stdio: ['pipe', process.stderr, 'inherit'] })
  const [[code]] = await Promise.all([once(child, 'exit'), pipeline(input, child.stdin)])
  assert.equal(code, 0, args.join(' '))
}

function* rowsFrom(first) {
  for (let id = first; id < Math.min(first + rowsPerCopy, rowCount); id++)
    yield `${id}\t${randomBytes(960).toString('hex')}\n`
}

const root = mkdtempSync(join(tmpdir(), 'allwrite-grown-'))
chmodSync(root, 0o755)
const cluster = await startCluster({ nodes: 2, room: 1 })
try {
  const client = await connectTo(cluster.url)
  await client.query(
    'create table document (id bigint primary key, body text); create table till (id serial primary key)',
  )
  const allwrite = (...args) => execute(allwriteBin, args)
  const [data, archive, restored] = [['--data', cluster.dir], join(root, 'archive'), join(root, 'restored')]
  const steps = {
    async load() {
      for (let first = 0; first < rowCount; first += rowsPerCopy)
        await execute('psql', ['-c', 'copy document from stdin'], {
          env: libpqEnv(cluster.url),
          input: rowsFrom(first),
        })
    },
    add: () => allwrite('add', ...data),
    verify: () => allwrite('verify', '--fast', ...data),
    backup: () => allwrite('backup', '--to', archive, ...data),
    restore: () => allwrite('restore', '--from', archive, '--to', restored, '--nodes', '1'),
  }
  const lines = ['| step | time, s | longest wait of the writer, ms | largest agent, MiB |', '|---|---|---|---|']
  for (const [name, step] of Object.entries(steps)) {
    const state = { isOver: false, waitMs: 0 }
    const write = async () => {
      for (; !state.isOver; await delay(100)) {
        const began = performance.now()
        await client.query('insert into till default values')
        state.waitMs = Math.max(state.waitMs, performance.now() - began)
      }
    }
    const began = performance.now()
    await Promise.all([write(), step().finally(() => (state.isOver = true))])
    const seconds = (performance.now() - began) / 1000
    await cluster.reload()
    const peak = takePeakMiB(cluster.nodes.map(({ agentPid }) => agentPid))
    lines.push(`| ${name} | ${seconds.toFixed(0)} | ${state.waitMs.toFixed(0)} | ${peak} |`)
    console.error(lines.at(-1))
  }
  await client.end()
  await cluster.stop()
  console.log(lines.join('\n'))

  const copy = await startCluster({ nodes: 1, from: { dir: restored } })
  try {
    const reader = await copy.connect(1)
    assert.equal(Number((await reader.query('select count(*) from document')).rows[0].count), rowCount)
    await reader.end()
  } finally {
    await copy[Symbol.asyncDispose]()
  }
} finally {
  await cluster[Symbol.asyncDispose]()
  rmSync(root, { recursive: true, force: true })
}
