/**
 * Tests the manual's retry loop in each language. Two programs on different nodes increment one counter, and no
 * increment may be lost.
 */
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { startCluster, type Cluster } from '#testing/cluster.ts'
import { libpqEnv, run } from '#testing/tools.ts'
import { missingPackages } from './all.ts'
import { goSuites } from './go.ts'
import { jdbc } from './jdbc.ts'
import { psycopg } from './python.ts'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const manual = readFileSync(join(root, 'docs/connect.md'), 'utf8')

/**
 * The number of times that each program increments the counter. The manual's loops give up after ten attempts, and each
 * commit of the other program can defeat one attempt.
 */
const times = 9
const read = 'SELECT value FROM counter'
const write = 'UPDATE counter SET value = value + 1'

interface Language {
  /** The language tag of the code block in the manual. */
  readonly name: string
  readonly missing: readonly string[]
  readonly file: string
  /** Wraps the manual's code in a complete program. */
  readonly program: (code: string) => string
  readonly command: (file: string) => readonly [string, ...string[]]
  readonly env?: Readonly<Record<string, string>>
}

const languages: readonly Language[] = [
  {
    name: 'js',
    missing: [],
    file: 'loop.js',
    program: (code) => `import pg from 'pg'
${code}
const pool = new pg.Pool()
for (let i = 0; i < ${times}; i++)
  await transaction(pool, async (client) => { await client.query('${read}'); await client.query('${write}') })
await pool.end()`,
    // With -e, Node.js resolves package names from the working directory.
    command: (file) => [process.execPath, '--input-type=module', '-e', readFileSync(file, 'utf8')],
  },
  {
    name: 'python',
    missing: missingPackages([psycopg]),
    file: 'loop.py',
    program: (code) => `import psycopg
${code}
def work(connection):
    connection.execute('${read}')
    connection.execute('${write}')
with psycopg.connect('', autocommit=True) as connection:
    for _ in range(${times}):
        transaction(connection, work)`,
    command: (file) => ['/usr/bin/python3', '-B', file],
  },
  {
    name: 'java',
    missing: missingPackages([jdbc]),
    file: 'Loop.java',
    program: (code) => `import java.sql.*;
public class Loop {
${code}
public static void main(String[] words) throws Exception {
  var env = System.getenv();
  var url = "jdbc:postgresql://" + env.get("PGHOST") + ":" + env.get("PGPORT") + "/" + env.get("PGDATABASE");
  try (Connection connection = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"))) {
    for (int i = 0; i < ${times}; i++)
      transaction(connection, one -> {
        try (Statement statement = one.createStatement()) {
          statement.executeQuery("${read}");
          return statement.executeUpdate("${write}");
        }
      });
  }
}}`,
    command: (file) => ['java', '-XX:TieredStopAtLevel=1', '-cp', '/usr/share/java/postgresql.jar', file],
  },
  {
    name: 'go',
    missing: missingPackages(goSuites),
    file: 'loop.go',
    program: (code) => `package main
import ("context"; "errors"; "github.com/jackc/pgconn"; "github.com/jackc/pgx/v4"; "github.com/jackc/pgx/v4/pgxpool")
${code}
func main() {
	ctx := context.Background()
	pool, err := pgxpool.Connect(ctx, "")
	for i := 0; err == nil && i < ${times}; i++ {
		err = transaction(ctx, pool, func(one pgx.Tx) error {
			if _, err := one.Exec(ctx, "${read}"); err != nil { return err }
			_, err := one.Exec(ctx, "${write}")
			return err
		})
	}
	if err != nil { panic(err) }
}`,
    command: (file) => ['go', 'run', file],
    env: { GO111MODULE: 'off', GOPATH: '/usr/share/gocode', GOFLAGS: '' },
  },
]

let cluster: Cluster
const folder = mkdtempSync(join(tmpdir(), 'allwrite-manual-'))
before(async () => {
  cluster = await startCluster({ nodes: 2 })
})
after(async () => {
  rmSync(folder, { recursive: true, force: true })
  await cluster?.[Symbol.asyncDispose]()
})

for (const { name, missing, file, program, command, env } of languages) {
  const skip = missing.length > 0 ? `missing Debian packages: ${missing.join(' ')}` : false
  test(`the retry loop in ${name} completes on two nodes at once and loses no update`, { skip }, async () => {
    const [, code] = new RegExp(`\`\`\`${name}\n([^]*?)\`\`\``).exec(manual) ?? []
    assert(code !== undefined, `docs/connect.md has no block of ${name}`)
    const path = join(folder, file)
    writeFileSync(path, program(code))
    const client = await cluster.connect(1)
    try {
      await client.query('DROP TABLE IF EXISTS counter')
      await client.query('CREATE TABLE counter (id int PRIMARY KEY, value int)')
      await client.query('INSERT INTO counter VALUES (1, 0)')
      const [tool, ...words] = command(path)
      const ends = await Promise.all(
        [1, 2].map((node) => run(tool, words, { cwd: root, env: { ...env, ...libpqEnv(cluster.urlOf(node)) } })),
      )
      for (const { code: exit, stderr } of ends) assert.equal(exit, 0, stderr)
      await client.query("SET allwrite.consistency = 'cluster'")
      const { rows } = await client.query(read)
      assert.deepEqual(rows, [{ value: 2 * times }])
    } finally {
      await client.end()
    }
  })
}
