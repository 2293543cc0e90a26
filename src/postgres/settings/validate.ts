/**
 * Has PostgreSQL validate the user's settings before any server sees them.
 *
 * `postgres --check` is the mode that initdb uses to probe its defaults. It parses the configuration, allocates the shared memory and exits.
 * It runs in an empty temporary data directory, so it does not affect a running server.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import type { PostgresBinaries } from '../binaries.ts'
import { ensureOwned, serverIdentity } from '../identity.ts'
import { errorTextOf } from '../system-error.ts'
import { formatSettings } from './configure.ts'
import type { Setting } from './file.ts'

const checkMsMax = 60_000

/**
 * @param path names the user's file in errors
 * @throws AllwriteError configuration, with PostgreSQL's messages in DETAIL
 */
export async function validateSettings(
  settings: readonly Setting[],
  path: string,
  binaries: PostgresBinaries,
): Promise<void> {
  if (settings.length === 0) return
  const identity = serverIdentity()
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-check-'))
  try {
    const files = {
      PG_VERSION: `${binaries.major}\n`,
      'postgresql.conf': formatSettings(settings),
      'postgresql.auto.conf': '',
    }
    for (const [name, text] of Object.entries(files)) {
      writeFileSync(join(dir, name), text)
      ensureOwned(join(dir, name), identity)
    }
    mkdirSync(join(dir, 'pg_notify'))
    for (const directory of [dir, join(dir, 'pg_notify')]) ensureOwned(directory, identity)
    // Running servers may hold all the huge pages.
    const overrides = ['log_line_prefix=', 'log_min_messages=warning', 'huge_pages=off']
    await promisify(execFile)(binaries.postgres, ['--check', '-D', dir, ...overrides.flatMap((one) => ['-c', one])], {
      cwd: '/',
      env: { LC_ALL: 'C', ...binaries.env },
      timeout: checkMsMax,
      ...(identity && { uid: identity.uid, gid: identity.gid }),
    })
  } catch (thrown) {
    throw new AllwriteError('configuration', `PostgreSQL rejects configuration file "${path}"`, {
      detail: messagesOf(thrown, join(dir, 'postgresql.conf'), settings),
      cause: thrown,
    })
  } finally {
    rmSync(dir, { recursive: true, force: true })
  }
  // The server takes this for a custom setting, and accepts any value.
  const cronZone = settings.findLast(({ name }) => name === 'cron.timezone')
  if (cronZone !== undefined) await validateSettings([{ ...cronZone, name: 'timezone' }], path, binaries)
}

/** Extracts PostgreSQL's messages, and translates line numbers of the temporary copy to those of the user's file. */
function messagesOf(thrown: unknown, copy: string, settings: readonly Setting[]): string {
  const stderr = thrown instanceof Error && 'stderr' in thrown ? String(thrown.stderr).trim() : ''
  const lines = stderr.split('\n').filter((line) => !line.includes(`"${copy}" contains errors`))
  const text = lines.map((line) => {
    const message = line.replace(/^(?:LOG|FATAL): +/, '')
    const [, before = message, number] = /^(.*) in file ".*" line (\d+)/.exec(message) ?? []
    const name = /parameter "([^"]+)"/.exec(message)?.[1]?.toLowerCase()
    const setting = number === undefined ? settings.findLast((one) => one.name === name) : settings[Number(number) - 1]
    return setting === undefined ? message : `line ${setting.line}: ${before}`
  })
  return text.join('\n') || errorTextOf(thrown)
}
