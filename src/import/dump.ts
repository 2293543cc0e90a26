/**
 * Dumps a database's schema with pg_dump, and has pg_restore print the SQL of selected objects. The archive stays in
 * memory, because it can contain the passwords of user mappings.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { mkdtempDisposable, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import { quoteIdentifier } from '../core/quote.ts'
import { formatConninfo } from './connection.ts'
import type { Move } from './plan.ts'

/** pg_dump must be as new as the cluster, whose SQL it writes. It cannot dump a newer server. */
export const toolsMajor = 18

/** Matches the extensions that exist only on RDS and Aurora, both as a regular expression and in pg_dump. */
export const awsExtensions = '(apg|aurora|rds)_[a-z0-9_]+'

/** An object of the dump, together with its comment, privileges and security label. */
export interface DumpedObject {
  /** Its type, schema, name and owner, as pg_restore lists them. Unique in the dump. */
  readonly title: string
  /** The OID of its catalog, and its OID there. Both are 0 if it has no catalog row. */
  readonly catalog: number
  readonly oid: number
  readonly dumpIds: readonly number[]
}

export interface Dump {
  /** The objects that precede the data, in dependency order. */
  readonly preData: readonly DumpedObject[]
  /** Indexes, constraints, triggers, policies and the refreshes of materialized views, in dependency order. */
  readonly postData: readonly DumpedObject[]
  /** Returns the SQL that creates the objects. `options` are further options of pg_restore. */
  sqlOf(objects: readonly DumpedObject[], options?: readonly string[]): Promise<string>
}

async function runTool(tool: string, words: readonly string[], input?: Buffer, password?: string): Promise<Buffer> {
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith('PG'))
  const env = { ...Object.fromEntries(inherited), ...(password !== undefined && { PGPASSWORD: password }) }
  const running = promisify(execFile)(tool, words, { env, encoding: 'buffer', maxBuffer: Infinity })
  // pg_restore stops reading after the table of contents.
  running.child.stdin?.on('error', () => undefined).end(input)
  try {
    return (await running).stdout
  } catch (thrown) {
    const { stderr, message } = thrown as Error & { stderr?: Buffer }
    throw new AllwriteError('postgres', `"${tool}" failed`, { detail: stderr?.toString().trim() || message })
  }
}

/** Returns the first of the directories that has a suitable pg_dump. */
export async function findDumpTools(directories: readonly string[]): Promise<string> {
  for (const directory of directories) {
    const version = await runTool(join(directory, 'pg_dump'), ['--version']).catch(() => '')
    if (version.toString().includes(`(PostgreSQL) ${toolsMajor}`)) return directory
  }
  throw new AllwriteError('configuration', `could not find pg_dump of PostgreSQL ${toolsMajor}`, {
    hint: 'Install its client programs, and put them in PATH or specify their directory with --pg-bin.',
  })
}

/** Parses the output of `pg_restore --list`, which has one line for each entry. */
export function parseListing(listing: string): DumpedObject[] {
  const objects: (DumpedObject & { dumpIds: number[] })[] = []
  const counts = new Map<string, number>()
  for (const [, id, catalog, oid, text = ''] of listing.matchAll(/^(\d+); (\d+) (\d+) ([^\n]*)$/gm)) {
    const previous = objects.at(-1)
    if (previous !== undefined && /^(?:COMMENT|ACL|SECURITY LABEL) /.test(text)) {
      previous.dumpIds.push(Number(id))
      continue
    }
    const count = (counts.get(text) ?? 0) + 1
    counts.set(text, count)
    const title = count === 1 ? text.trim() : `${text.trim()} (${count})`
    objects.push({ title, catalog: Number(catalog), oid: Number(oid), dumpIds: [Number(id)] })
  }
  return objects
}

/** Maps each object's heading in a script to a hash of its SQL. Whether a materialized view is populated does not count. */
export function fingerprintOf(script: string): Record<string, string> {
  const [, ...parts] = script
    .replace(/\n--\n-- PostgreSQL database dump complete\n--\s*$/, '')
    .split(/\n--\n-- Name: ([^\n]*)\n--\n/)
  const hashes = new Map<string, string>()
  for (let i = 0; i < parts.length; i += 2) {
    const [heading = '', sql = ''] = parts.slice(i, i + 2)
    if (heading.includes('; Type: MATERIALIZED VIEW DATA; ')) continue
    const name = heading.replace(/; Owner: .*/, '')
    hashes.set(
      name,
      createHash('sha256')
        .update(`${hashes.get(name) ?? ''}${sql.trim()}`)
        .digest('base64'),
    )
  }
  return Object.fromEntries(hashes)
}

export async function dumpSchema({ context, plan, database }: Move): Promise<Dump> {
  const { conninfo } = context.source
  const excluded = [awsExtensions, ...plan.selection.excludedExtensions.map(quoteIdentifier)]
  const archive = await runTool(
    join(context.tools, 'pg_dump'),
    [
      ...'--format=custom --encoding=UTF8 --section=pre-data --section=post-data --no-password'.split(' '),
      ...'--no-large-objects --no-publications --no-subscriptions'.split(' '),
      ...excluded.map((pattern) => `--exclude-extension=${pattern}`),
      `--dbname=${formatConninfo({ ...conninfo, database: database.source, password: undefined })}`,
    ],
    undefined,
    conninfo.password,
  )
  const restore = async (...words: readonly string[]): Promise<string> =>
    (await runTool(join(context.tools, 'pg_restore'), words, archive)).toString()
  return {
    preData: parseListing(await restore('--list', '--section=pre-data')),
    postData: parseListing(await restore('--list', '--section=post-data')),
    async sqlOf(objects, options = []) {
      await using directory = await mkdtempDisposable(join(tmpdir(), 'allwrite-import-'))
      const list = join(directory.path, 'list')
      await writeFile(list, objects.flatMap(({ dumpIds }) => dumpIds.map((id) => `${id};\n`)).join(''))
      const key = randomBytes(16).toString('hex')
      const sql = await restore(
        '--file=-',
        '--no-tablespaces',
        `--use-list=${list}`,
        `--restrict-key=${key}`,
        ...options,
      )
      // These two commands are for psql.
      return sql.replace(`\\restrict ${key}\n`, '').replace(`\\unrestrict ${key}\n`, '')
    },
  }
}
