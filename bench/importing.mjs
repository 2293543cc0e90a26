/** Helpers of the benchmarks of `allwrite import`. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { withClient } from '../dist/testing/client.js'
import { allwriteBin } from '../dist/testing/cluster.js'
import { condaForgeBinDir, libpqEnv, run } from '../dist/testing/tools.js'

export const msMax = 4 * 3_600_000

export const at = (url, database) => Object.assign(new URL(url), { pathname: `/${database}` }).href

/** Runs the statements one by one, and returns the first value of the last one. */
export const sql = (url, ...statements) =>
  withClient(url, async (client) => {
    let value
    for (const text of statements) value = (await client.query({ text, rowMode: 'array' })).rows?.[0]?.[0]
    return value
  })

export const programPath = (program) => join(condaForgeBinDir() ?? '', program)

/** Runs one of PostgreSQL's client programs. */
export async function execute(url, program, ...args) {
  const { code, stderr } = await run(programPath(program), args, { env: libpqEnv(url), msMax })
  assert.equal(code, 0, stderr)
}

export const secondsSince = (startMs) => (performance.now() - startMs) / 1000

/** Starts `allwrite import`, and logs its lines with the seconds since its start. `ended` resolves with those lines. */
export function startImport(cluster, ...args) {
  const startMs = performance.now()
  const child = spawn(allwriteBin, ['import', ...args], { env: { ...process.env, ALLWRITE_DATA: cluster.dir } })
  const lines = []
  for (const input of [child.stdout, child.stderr])
    createInterface({ input }).on('line', (line) => {
      lines.push(line)
      console.error(`${secondsSince(startMs).toFixed(1).padStart(7)} s  ${line}`)
    })
  const ended = once(child, 'close').then(([code]) => {
    assert.equal(code, 0, 'allwrite import failed')
    return lines.join('\n')
  })
  return { child, ended }
}
