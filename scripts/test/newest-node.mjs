/** Installs the newest Node.js that conda-forge has. Users run it, and Allwrite uses some of Node's private interfaces. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'

/**
 * Installs it in a new directory, and returns the path of its binary and its version.
 * @throws if micromamba is missing or fails
 */
export function installNewestNode(dir) {
  const words = ['create', '--quiet', '--yes', '--prefix', dir, '--override-channels', '-c', 'conda-forge', 'nodejs']
  execFileSync('micromamba', words, { stdio: ['ignore', 'ignore', 'inherit'] })
  const path = join(dir, 'bin/node')
  return { path, version: execFileSync(path, ['--version'], { encoding: 'utf8' }).trim() }
}
