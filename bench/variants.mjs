/** Makes temporary copies of the build in which one optimization is turned off, so that the product needs no switch for it. */
import { chmodSync, cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { packageRoot } from '../dist/installation/paths.js'

/** The bundled code of src/node/clients/thread/database.ts that gives sessions both optimizations. */
const services = /batching: \{\s*batchQueues,[^}]*\}/g
/** Only statements that can be batched are forwarded, so the second variant has neither. */
const replacements = { forwarding: 'batching: { batchQueues }', batching: 'batching: undefined' }

/**
 * Returns the copy's `bin/allwrite`.
 * @param {keyof typeof replacements} optimization
 */
export const buildWithout = (optimization) => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-variant-'))
  process.once('exit', () => rmSync(root, { recursive: true, force: true }))
  chmodSync(root, 0o755)
  for (const path of ['package.json', 'bin', 'dist/main'])
    cpSync(join(packageRoot, path), join(root, path), { recursive: true })
  for (const path of ['src', 'node_modules', 'dist/console']) symlinkSync(join(packageRoot, path), join(root, path))
  for (const bundle of ['agent.js', 'session-thread.js']) {
    const path = join(root, 'dist/main', bundle)
    const code = readFileSync(path, 'utf8')
    if (code.match(services)?.length !== 1) throw new Error(`${bundle} must match ${services} exactly once`)
    writeFileSync(path, code.replace(services, replacements[optimization]))
  }
  return join(root, 'bin/allwrite')
}
