/**
 * Serves the built browser application.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { readFile, stat } from 'node:fs/promises'
import type { ServerResponse } from 'node:http'
import { extname, join } from 'node:path'
import { LRUCache } from 'lru-cache'
import { HttpError } from './errors.ts'
import { acceptsGzip, compress, send } from './responses.ts'

const contentTypes: Readonly<Record<string, string>> = {
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.svg': 'image/svg+xml',
  '.png': 'image/png',
  '.ico': 'image/x-icon',
  '.woff2': 'font/woff2',
}

/** A file in the top directory or in `assets/`. The pattern admits no other directory. */
const namePattern = /^(?:assets\/)?\w[\w.-]*$/
const cachedFilesMax = 64

interface StaticFile {
  readonly plain: Buffer
  readonly compressed: Buffer
  readonly etag: string
}

/** @returns a function that serves a path relative to `dir`, and throws HttpError 404 if there is no such file */
export function createStaticFiles(dir: string): (name: string, response: ServerResponse) => Promise<void> {
  // The key includes the modification time, because an upgrade replaces the files under a running supervisor.
  const cache = new LRUCache<string, StaticFile>({ max: cachedFilesMax })
  const load = async (name: string): Promise<StaticFile> => {
    const path = join(dir, name)
    const key = `${name} ${(await stat(path)).mtimeMs}`
    const cached = cache.get(key)
    if (cached !== undefined) return cached
    const plain = await readFile(path)
    const etag = `W/"${createHash('sha256').update(plain).digest('base64url')}"`
    const file = { plain, compressed: await compress(plain, 9), etag }
    cache.set(key, file)
    return file
  }
  return async (name, response) => {
    const type = contentTypes[extname(name)]
    const file = type !== undefined && namePattern.test(name) ? await load(name).catch(() => undefined) : undefined
    if (file === undefined && name === 'index.html')
      throw new HttpError(404, 'the console was not built', 'Run "npm run build".')
    if (file === undefined) throw new HttpError(404, 'not found')
    const headers = {
      'content-type': type,
      // The name of an asset contains the hash of its content.
      'cache-control': name.startsWith('assets/') ? 'public, max-age=31536000, immutable' : 'no-cache',
      etag: file.etag,
      vary: 'accept-encoding',
    }
    if (response.req.headers['if-none-match'] === file.etag) send(response, 304, headers)
    else if (acceptsGzip(response.req)) send(response, 200, { ...headers, 'content-encoding': 'gzip' }, file.compressed)
    else send(response, 200, headers, file.plain)
  }
}
