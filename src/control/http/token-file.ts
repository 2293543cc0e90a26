/**
 * Publishes the HTTP token in `DIR/http-token`.
 *
 * @module
 */
import { existsSync, readFileSync } from 'node:fs'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { deriveHttpToken } from './http-access.ts'

/** Writes the file only if it is missing or differs, so that a cluster can still start on a full disk. */
export function publishHttpToken({ dir, secrets }: Pick<ClusterDir, 'dir' | 'secrets'>): void {
  const [path, line] = [pathsOf(dir).httpToken, `${deriveHttpToken(secrets.agentSecret)}\n`]
  if (!existsSync(path) || readFileSync(path, 'utf8') !== line) replaceFileSync(path, line)
}
