/**
 * Provides the extensions of Allwrite's features to the server, without writing to PostgreSQL's installation. The files
 * are outside the data directory, so a copied node gets those of its own release.
 *
 * @module
 */
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { delimiter, join, resolve } from 'node:path'

/**
 * Updates the files, and returns the value for `extension_control_path`. Call it before the server starts.
 * @param runtimeDir is used instead of `nodeDir` if the setting cannot express that path
 */
export function writeExtensionFiles(
  features: readonly { readonly extensionFiles?: Readonly<Record<string, string>> }[],
  nodeDir: string,
  runtimeDir: string,
): string {
  const preferred = resolve(nodeDir, 'share')
  const shareDir = preferred.includes(delimiter) ? `${runtimeDir}s` : preferred
  const dir = join(shareDir, 'extension')
  mkdirSync(dir, { recursive: true })
  // The server may run as another user, and the umask may be strict.
  for (const path of [shareDir, dir]) chmodSync(path, 0o755)
  for (const [name, text] of features.flatMap(({ extensionFiles = {} }) => Object.entries(extensionFiles))) {
    const path = join(dir, name)
    // A node must be able to start on a full disk.
    if (!existsSync(path) || readFileSync(path, 'utf8') !== text) writeFileSync(path, text)
    chmodSync(path, 0o644)
  }
  // The installation may have the original pg_cron, which cannot run in a cluster.
  return `${shareDir}${delimiter}$system`
}
