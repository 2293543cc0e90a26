/** Debian's PostgreSQL 15, as the server that users move from. Its superuser is `postgres`, and logins need a password. */
import assert from 'node:assert/strict'
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freePorts } from '#testing/ports.ts'
import { run } from '#testing/tools.ts'

const programs = '/usr/lib/postgresql/15/bin'

export const needsPostgres15: string | false = existsSync(join(programs, 'initdb'))
  ? false
  : 'PostgreSQL 15 is not installed'

export interface OldServer extends AsyncDisposable {
  /** The URL of the database `postgres`, with the password. */
  readonly url: string
  log(): string
}

export async function startPostgres15(password: string): Promise<OldServer> {
  const folder = mkdtempSync(join(tmpdir(), 'postgres-15-'))
  chmodSync(folder, 0o777)
  writeFileSync(join(folder, 'password'), password, { mode: 0o644 })
  const port = await freePorts(1)
  const asUser = process.getuid?.() === 0 ? ['setpriv', '--reuid=postgres', '--regid=postgres', '--clear-groups'] : []
  const call = async (program: string, ...words: string[]): Promise<void> => {
    const [first = '', ...rest] = [...asUser, join(programs, program), '-D', join(folder, 'data'), ...words]
    const { code, stdout, stderr } = await run(first, rest, { cwd: folder })
    assert.equal(code, 0, stdout + stderr)
  }
  await call('initdb', ...'-U postgres -A scram-sha-256 --pwfile password -E UTF8 --locale C.UTF-8 -N'.split(' '))
  const settings = `-k ${folder} -p ${port} -c listen_addresses=127.0.0.1 -c fsync=off -c wal_level=logical`
  await call('pg_ctl', '-w', '-l', 'log', '-o', settings, 'start')
  return {
    url: `postgres://postgres:${encodeURIComponent(password)}@127.0.0.1:${port}/postgres`,
    log: () => readFileSync(join(folder, 'log'), 'utf8'),
    async [Symbol.asyncDispose]() {
      await call('pg_ctl', '-m', 'immediate', 'stop')
      rmSync(folder, { recursive: true, force: true })
    },
  }
}
