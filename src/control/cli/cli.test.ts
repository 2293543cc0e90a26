// test:full only: too slow for every commit.
import { deepEqual, equal, match, ok, throws } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { Command } from 'commander'
import type { AllwriteError } from '../../core/errors.ts'
import { runtimeDir } from '../../postgres/index.ts'
import { hidePassword, prettyReporter } from '../events.ts'
import { downStatus } from '../data-dir/down-status.ts'
import { parseCommandArguments } from './commands/psql.ts'
import { withRunOptions } from './run-options.ts'
import { formatStatusTable } from './commands/status.ts'

interface Ended {
  readonly code: number
  readonly stdout: string
  readonly stderr: string
}

/** Runs the command lines in order in a separate process. The program paths do not exist, so no cluster can start. */
function runAll(lines: readonly (readonly string[])[], env: Record<string, string> = {}): Promise<Ended> {
  const program = new URL('program.js', import.meta.url).href
  const code = `import { runCli } from '${program}'
    const absent = '/absent.js'
    for (const words of JSON.parse(process.argv[1]))
      process.exitCode = await runCli(['node', 'allwrite', ...words],
        { journal: absent, agent: absent, endpoint: absent, release: '1.2.3' })`
  return new Promise((resolve) => {
    execFile(
      process.execPath,
      ['--input-type=module', '-e', code, '--', JSON.stringify(lines)],
      { env: { ...process.env, ...env } },
      (error, stdout, stderr) => resolve({ code: error ? Number(error.code) : 0, stdout, stderr }),
    )
  })
}

const run = (words: readonly string[], env?: Record<string, string>): Promise<Ended> => runAll([words], env)

test('a connection that a successful command has abandoned does not delay its exit', async () => {
  const bin = fileURLToPath(new URL('../../../bin/allwrite', import.meta.url))
  const abandoned = `data:text/javascript,import { createServer } from 'node:net'; createServer().listen(0, '127.0.0.1')`
  const ran = await promisify(execFile)(process.execPath, ['--import', abandoned, bin, 'version'], { timeout: 60_000 })
  match(ran.stdout, /^\d+\.\d+\.\d+\n$/)
})

test('docs/reference.md lists every command and option, and each option of "up" has an environment variable', async () => {
  const reference = readFileSync(new URL('../../../docs/reference.md', import.meta.url), 'utf8')
  const { stdout } = await run(['--help'])
  const commands = [...stdout.slice(stdout.indexOf('Commands:')).matchAll(/^ {2}([a-z]+) /gm)]
    .map(([, command = '']) => command)
    .filter((command) => command !== 'help' && command !== 'allwrite')
  ok(commands.includes('up') && commands.includes('proxy'))
  const { stdout: helps } = await runAll(commands.map((command) => [command, '--help']))
  const options = [...helps.matchAll(/^ {2}(--[a-z-]+)/gm)].map(([, option = '']) => option)
  ok(options.length > 40, 'too few options were parsed from the help text')
  deepEqual(
    [...commands, ...options].filter((name) => !reference.includes(`\`${name}`)),
    [],
  )
  const up = helps.slice(0, helps.indexOf('Usage:', 1)).replaceAll(/\s+/g, ' ')
  const twins = [...up.matchAll(/ --([a-z-]+) (?:<|print)/g)].map(
    ([, option = '']) => `env: ALLWRITE_${option.replaceAll('-', '_').toUpperCase()}`,
  )
  ok(twins.length > 15, 'too few environment variables were derived from the help text')
  deepEqual(
    twins.filter((twin) => !up.includes(twin)),
    [],
  )
})

test('every command has help with examples', async () => {
  for (const command of [
    'up',
    'status',
    'stop',
    'kill',
    'start',
    'add',
    'remove',
    'restart',
    'upgrade',
    'psql',
    'backup',
    'restore',
  ]) {
    const { code, stdout } = await run([command, '--help'])
    equal(code, 0)
    match(stdout, /Examples:\n {2}/)
  }
})

test('a usage error is printed on stderr and exits with code 2', async () => {
  const cases: [string[], RegExp][] = [
    [['up', '--nodes', '99'], /Expected 1 to 16/],
    [['up', '--base-port', 'x'], /--base-port/],
    [['up', '--journal-cap', '4 parsecs'], /512MiB/],
    [['up', '--fsync', 'maybe'], /on or off/],
    [['add', '--count', '16'], /Expected 1 to 15/],
    [['backup'], /--to <place>/],
    [['restore', '--from', 'a', '--to', 'b', '--time', 'noon'], /such as .* 2026-05-01/],
    [['backup', 'list', 's3:/bucket'], /Expected s3:\/\/bucket\/prefix/],
    [['backtrack', '--before', '9', '--table', 'a', '--table', 'b'], /only once/],
    [['up', '--peers', 'a', '--peers', 'b'], /only once/],
    [['kill'], /missing required argument 'node'/],
    [['bogus'], /unknown command 'bogus'/],
    [['status', '--bogus'], /^allwrite: error: unknown option '--bogus'\n\(see "allwrite status --help"\)/],
    [['key', 'drop'], /see "allwrite key drop --help"/],
    [['start'], /to start the cluster, run "allwrite up"/],
  ]
  await Promise.all(
    cases.map(async ([words, stderrText]) => {
      const { code, stdout, stderr } = await run(words)
      deepEqual([code, stdout], [2, ''], words.join(' '))
      match(stderr, stderrText)
    }),
  )
})

test('"version", "down" and --data before the command do what they say', async () => {
  equal((await run(['version'])).stdout, '1.2.3\n')
  for (const words of [
    ['down', '--data', '/absent'],
    ['--data', '/absent', 'stop'],
    ['--data=/absent', 'key', 'list'],
  ])
    match((await run(words)).stderr, /^allwrite: error: .*"\/absent"/)
})

test('a policy that repeats a member or is no JSON is rejected with its file and line', async (context) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  context.after(() => rmSync(dir, { recursive: true }))
  const statement = (effect: string) => `"Statement": { "Effect": "${effect}", "Action": "*", "Resource": "*" }`
  for (const [bytes, problem] of [
    [
      `{ ${statement('Deny')},\n${statement('Allow')} }`,
      /policy\.json" is invalid: line 2 repeats the member "Statement"/,
    ],
    [`{ ${statement('Deny')},\n}`, /policy\.json" is invalid: line 2 is not valid JSON/],
    [`\uFEFF{ ${statement('Maybe')} }`, /Effect must be "Allow" or "Deny"/],
  ] as const) {
    writeFileSync(join(dir, 'policy.json'), bytes)
    match((await run(['key', 'create', 'app', '--policy', `file://${dir}/policy.json`])).stderr, problem)
  }
})

test('a node that was asked to stop is reported as stopped, and one that crashed as down', () => {
  let output = ''
  const report = prettyReporter((text) => (output += text), { color: false, secrets: false, startedAt: 0 })
  for (const state of ['stopping', 'down', 'serving', 'down'] as const) report({ event: 'node', id: 'n1', state })
  equal(output, '○ n1 stopping\n○ n1 stopped\n● n1 serving\n✗ n1 down\n')
})

test('an option can be set through its environment variable', async () => {
  const { code, stderr } = await run(['up'], { ALLWRITE_NODES: '99' })
  equal(code, 2)
  match(stderr, /ALLWRITE_NODES/)
})

test('commands on a cluster that does not exist fail with a hint and create no files', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  try {
    const ended = await Promise.all(
      [
        ['status'],
        ['stop'],
        ['kill', 'n1'],
        ['start', 'n1'],
        ['psql'],
        ['add'],
        ['remove', 'n1', '--for-good'],
        ['restart', '--all'],
        ['backup', '--to', join(dir, 'backups')],
      ].map((words) => run([...words, '--data', dir])),
    )
    for (const { code, stdout, stderr } of ended) {
      deepEqual([code, stdout], [1, ''])
      match(stderr, /^allwrite: error: .*\nHINT: {2}.*allwrite up/)
    }
    deepEqual(readdirSync(dir), [])
  } finally {
    rmSync(dir, { recursive: true })
  }
})

test('a socket directory left by a killed cluster does not count as a running cluster', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  const sockets = runtimeDir(dir)
  try {
    const { code, stderr } = await run(['status', '--data', dir])
    equal(code, 1)
    match(stderr, /^allwrite: error: there is no cluster/)
  } finally {
    for (const path of [dir, sockets]) rmSync(path, { recursive: true })
  }
})

test('remove requires --for-good, and restart requires either node names or --all', async () => {
  const [removal, nobody, both] = await Promise.all([
    run(['remove', 'n2']),
    run(['restart']),
    run(['restart', 'n1', '--all']),
  ])
  equal(removal.code, 1)
  match(removal.stderr, /needs --for-good\nDETAIL: .*never reused.*\nHINT: .*allwrite stop n2/)
  for (const { code, stderr } of [nobody, both]) {
    equal(code, 1)
    match(stderr, /either node names or --all .*\nHINT: .*--all/)
  }
})

test('the built-in prompt runs -c and rejects other arguments', async () => {
  const typed = await parseCommandArguments(['-c', 'select 1', '-cselect 2', '--command=\\dt']).toArray()
  equal(typed.join(''), 'select 1\n;\nselect 2\n;\n\\dt\n')
  throws(() => parseCommandArguments(['-c', 'select 1', '-f', 'x.sql']), /does not support "-f"/)
})

test('--tls-cert without --tls-key is rejected', async () => {
  const { code, stderr } = await run(['up', '--tls-cert', 'x.pem'])
  equal(code, 1)
  match(stderr, /must be specified together/)
})

test('an unusable certificate is reported once, before the cluster is created', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  try {
    const file = join(dir, 'words.pem')
    writeFileSync(file, 'no certificate')
    const { code, stderr } = await run(['up', '--data', join(dir, 'data'), '--tls-cert', file, '--tls-key', file])
    equal(code, 1)
    match(stderr, /^allwrite: error: could not load the TLS certificate or key\nDETAIL: .*\n$/)
    deepEqual(readdirSync(join(dir, 'data')), ['run'])
  } finally {
    rmSync(dir, { recursive: true })
  }
})

test('human-readable output hides the password unless it goes to a terminal', () => {
  const cluster = {
    dir: '/d',
    file: { version: 2 as const, members: [1], nextNode: 2, basePort: 1000, fsync: true },
    secrets: { appPassword: 'hidden-words', agentSecret: 'hidden-words' },
  }
  const status = downStatus(cluster)
  equal(status.nodes[0]?.url, 'postgresql://postgres:hidden-words@127.0.0.1:1011/postgres')
  let text = formatStatusTable(status, false)
  prettyReporter((line) => (text += line), { color: false, secrets: false, startedAt: 0 })({
    event: 'ready',
    ...status,
  })
  match(text, /n1/)
  ok(!text.includes('hidden-words'))
  ok(!text.includes('\u001b'), 'no colours')
  equal(hidePassword(status.cluster), 'postgresql://postgres:********@127.0.0.1:1000/postgres')
})

test('the command line and the environment override the configuration file, and every invalid line is reported', async () => {
  const read = (text: string, words: readonly string[] = []) => {
    let fields: Record<string, unknown> = {}
    const command = withRunOptions(new Command('up').exitOverride()).action((options: object) => {
      fields = { ...options }
    })
    const file = join(root, 'allwrite.yaml')
    writeFileSync(file, text)
    command.parse(['node', 'up', '--config', file, ...words])
    return fields
  }
  const root = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  process.env['ALLWRITE_COPY_RATE'] = '1MB'
  try {
    const text = `# a comment
      data: "/var/lib/all write"
      zone: a   # here
      copy-rate: 2MB
      log-level: warn
      no-pool: on
      pool: IdleClientTimeout=5 InitQuery=x`
    const fields = read(text, ['--log-level', 'error'])
    const { data, zone, copyRate, logLevel, pool } = fields
    deepEqual([data, zone, copyRate, logLevel, pool], ['/var/lib/all write', 'a', 1e6, 'error', text.slice(-31)])
    equal(read('no-pool: on')['pool'], false)
    throws(
      () => read('zone: a b\nzones: a\nnodes: x\ndata:\nno-pool: 1'),
      (thrown: AllwriteError) => {
        deepEqual(
          thrown.detail?.split('\n').map((line) => line.slice(0, 8)),
          ['line 1: ', 'line 2: ', 'line 3: ', 'line 4: ', 'line 5: '],
        )
        return true
      },
    )
    throws(() => read('data: a', ['--config', join(root, 'absent')]), /could not read/)
  } finally {
    delete process.env['ALLWRITE_COPY_RATE']
    rmSync(root, { recursive: true })
  }
})

test('"allwrite node" does not create a cluster', async () => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  const { code, stderr } = await run(['node', '--data', join(root, 'data')])
  deepEqual([code, readdirSync(root)], [1, []])
  match(stderr, /there is no cluster in/)
  rmSync(root, { recursive: true })
})
