/**
 * Enforces the project's coding conventions that can be checked automatically.
 *
 * @module
 */
import { deepEqual, equal } from 'node:assert/strict'
import { existsSync, readFileSync, readdirSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { dirname, join, relative, resolve } from 'node:path'
import { test } from 'node:test'
import { parseAst } from 'rolldown/parseAst'
import { entryPoints, type EntryPoint } from '../installation/entry-points.ts'
import { entryPointPath, packageRoot } from '../installation/paths.ts'

const sourceRoot = join(packageRoot, 'src')

interface Source {
  /** Relative to `src/`, with forward slashes. */
  readonly path: string
  readonly text: string
  readonly isTest: boolean
}

const sourcesOf = (ending: string): readonly Source[] =>
  readdirSync(sourceRoot, { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith(ending))
    .map((path) => ({ path, text: readFileSync(join(sourceRoot, path), 'utf8'), isTest: path.endsWith('.test.ts') }))

const sources = [...sourcesOf('.ts'), ...sourcesOf('.tsx')]
const scripts = sourcesOf('.sql')

/** What each tier may import besides itself (docs/design/README.md, Folders). */
const tiers: Readonly<Record<string, readonly string[]>> = {
  core: [],
  installation: [],
  threads: ['core'],
  wire: ['core'],
  aws: ['core', 'wire'],
  trust: ['core'],
  link: ['core', 'trust'],
  journal: ['core', 'liveness', 'wire'],
  liveness: [],
  postgres: ['core', 'installation', 'wire'],
  etcd: ['core', 'wire', 'journal', 'postgres'],
  login: ['core', 'liveness', 'threads', 'wire', 'aws'],
  node: ['core', 'liveness', 'installation', 'threads', 'wire', 'aws', 'journal', 'postgres', 'login'],
  backup: ['core', 'installation', 'wire', 'journal', 'postgres', 'node'],
  import: ['core', 'wire'],
  proxy: ['core', 'liveness', 'installation', 'threads', 'wire', 'aws', 'login'],
  console: ['core', 'installation', 'wire', 'login'],
  control: [
    'core',
    'liveness',
    'threads',
    'wire',
    'aws',
    'trust',
    'link',
    'journal',
    'postgres',
    'etcd',
    'login',
    'backup',
    'import',
    'proxy',
    'console',
  ],
  testing: ['core', 'installation', 'wire', 'trust', 'journal', 'postgres', 'etcd', 'backup'],
  main: [
    'core',
    'installation',
    'threads',
    'wire',
    'aws',
    'trust',
    'link',
    'journal',
    'postgres',
    'etcd',
    'login',
    'node',
    'backup',
    'proxy',
    'control',
  ],
}

const withoutComments = (text: string): string =>
  text.replaceAll(/\/\*[^]*?\*\//g, (comment) => comment.replaceAll(/[^\n]/g, ' ')).replaceAll(/(^|\s)\/\/.*$/gm, '$1')

/** Relative module names that a file imports. */
const importsOf = (text: string): string[] =>
  [...withoutComments(text).matchAll(/\b(?:from|import)\s*\(?\s*'(\.\.?\/[^']*)'/g)].map((match) => match[1] ?? '')

const tierOf = (path: string): string => path.split('/')[0] ?? ''

test('the type any is not used', () => {
  // "any" as a type: after a colon, a bracket, a comma, a bar, or "as".
  const pattern = /(?::|<|,|\||\bas)\s*any\b(?=\s*[;,)>=|[\]{}\n])/
  const found = sources.flatMap(({ path, text }) =>
    withoutStrings(withoutComments(text))
      .split('\n')
      .flatMap((line, index) => (pattern.test(line) ? [`${path}:${index + 1}`] : [])),
  )
  deepEqual(found, [])
})

test('no unfinished work is marked in the source', () => {
  // Written so that this line is not found.
  const marks = /\b(?:TO[D]O|FIX[M]E)\b/
  const found = sources.flatMap(({ path, text }) =>
    text.split('\n').flatMap((line, index) => (marks.test(line) ? [`${path}:${index + 1}`] : [])),
  )
  deepEqual(found, [])
})

test('a tier imports only from the tiers before it', () => {
  const wrong = sources.flatMap(({ path, text }) => {
    const allowed = [tierOf(path), ...(tiers[tierOf(path)] ?? [])]
    return importsOf(text)
      .map((name) => relative(sourceRoot, resolve(sourceRoot, dirname(path), name)))
      .filter((target) => !allowed.includes(tierOf(target)))
      .map((target) => `${path} imports ${target}`)
  })
  deepEqual(wrong, [])
})

/** The modules of some directories. Each may import only from those before it (docs/design/README.md). */
const moduleOrders = {
  node: `util status.ts contract.ts parser catalog statement capture apply recovery order server schema session coordination
    replication api join feature.ts feature-api.ts features features.ts reservations database monitor node.ts start-node.ts saturation
    clients`,
  'node/session':
    'protocol backend core transaction procedures departure.ts journaled-command.ts batching requests session.ts',
  'proxy/pool': `conflicts traffic.ts settings.ts errors.ts credentials.ts messages statements siblings.ts connections cancels.ts state
    admission transaction context.ts router.ts carried session move replay replication.ts rebalancer.ts drain.ts activity.ts
    administration.ts joint-controls.ts pool-keys.ts stand-ins.ts requests.ts pool.ts index.ts`,
  control: `json.ts terminal.ts controller.ts ipc model config events.ts data-dir logs http control-socket processes members registry migrations
    upgrade regions peers disruption machines operations settings rotation recovery backups cluster-parts.ts remote-proxy
    rds routes supervisor shell cli`,
}

const isProduct = ({ path, isTest }: Source): boolean => !isTest && !/(^|\/)testing\//.test(path)
const targetsOf = ({ path, text }: Source): string[] => importsOf(text).map((name) => join(dirname(path), name))

for (const [directory, order] of Object.entries(moduleOrders))
  test(`a module of src/${directory} imports only from the modules before it`, () => {
    const isInside = (path: string): boolean => path.startsWith(`${directory}/`)
    const rankOf = (path: string): number => order.split(/\s+/).indexOf(relative(directory, path).split('/')[0] ?? '')
    const wrong = sources
      .filter((source) => isProduct(source) && isInside(source.path))
      .flatMap((source) =>
        targetsOf(source)
          .filter((target) => isInside(target) && (rankOf(target) < 0 || rankOf(target) > rankOf(source.path)))
          .map((target) => `${source.path} imports ${target}`),
      )
    deepEqual(wrong, [])
  })

test("the control plane's model uses no files, sockets, processes or timers", () => {
  const effects = /from 'node:(?!crypto|util)|\b(?:setTimeout|setInterval|readJson|readJsonAs|writeJson)\(/
  const model = sources.filter((source) => isProduct(source) && source.path.startsWith('control/model/'))
  deepEqual([model.length > 0, model.filter(({ text }) => effects.test(text)).map(({ path }) => path)], [true, []])
})

test('only the list of features imports a feature', () => {
  const isFeature = (path: string): boolean => path.startsWith('node/features/')
  const importers = sources.filter((one) => isProduct(one) && !isFeature(one.path) && targetsOf(one).some(isFeature))
  deepEqual(
    importers.map(({ path }) => path),
    ['node/features.ts'],
  )
})

/** Returns the name of the feature that contains a file of the node, or `core`. */
const ownerOf = (path: string): string => /^node\/features\/([^/]+)\//.exec(path)?.[1] ?? 'core'

test('a feature imports the core only through feature-api.ts, and no other feature', () => {
  const wrong = sources
    .filter((source) => isProduct(source) && ownerOf(source.path) !== 'core')
    .flatMap((source) =>
      targetsOf(source)
        .filter((to) => tierOf(to) === 'node' && to !== 'node/feature-api.ts' && ownerOf(to) !== ownerOf(source.path))
        .map((to) => `${source.path} imports ${to}`),
    )
  deepEqual(wrong, [])
})

/** For the core and each feature, the objects of schema allwrite that it uses although another feature defines them. */
const sqlDependencies: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  core: {
    'advisory-locks': 'lock_held lock_taken',
    backtrack: 'keeps_past set_has_regions',
    'concurrent-indexes': 'make_unique',
    'ctid-marks': 'ctid_mark use_ctid_marks',
    databases: 'database_command journal_access',
    'large-objects': `capture_large_objects check_large_objects empty_owned_large_objects large_object replace_lo_manage
      untracked_large_object`,
    maintenance: 'report_statistics',
    'replica-role': 'as_replica',
    'row-types': 'before_row_values journal_row_type_change prepare_row_types restore_row_types row_type_arguments',
    sequences: `check_sequences declare_copied_bounds drawn_by enforce_range every_sequence finish_sequences forget_node
      journal_kept_positions moved_sequences open_sequences place_sequences row_draws set_node settle_sequences truncate_restarted`,
    'shared-objects': 'flag_shared_write shared_write_count',
    slots: 'has_temporary_slot',
    'statement-statistics': 'replace_statement_functions',
    'table-locks': 'lock_elsewhere lock_for_other',
  },
  activity: { 'advisory-locks': 'advisory_lock', 'pid-registry': 'cluster_pid living_session' },
  aws: { 'bulk-loads': 'exclude_load export_load load_threshold' },
  cron: { activity: 'has_agent' },
  iam: { backtrack: 'backtrack backtrack_position' },
  'logical-messages': { slots: 'cluster_lsn stream_message' },
  'missed-notifications': { activity: 'ask_cluster' },
  'pid-registry': { activity: 'ask_cluster has_agent', 'advisory-locks': 'lock_beat' },
  sequences: { activity: 'ask_nodes has_agent', 'replica-role': 'as_replica' },
  'shared-objects': { 'large-objects': 'claimed_large_object' },
  slots: { activity: 'ask_cluster has_agent' },
  'statement-statistics': { activity: 'ask_cluster has_agent' },
  subscriptions: { sequences: 'truncate_restarted' },
  'transaction-ids': { slots: 'record_snapshot slot_file' },
}

test('the SQL of a feature is used elsewhere only as listed', () => {
  const files = [...sources, ...scripts]
    .filter((source) => isProduct(source) && tierOf(source.path) === 'node')
    .map(({ path, text }) => ({ owner: ownerOf(path), text: withoutComments(text).replaceAll(/^\s*--.*$/gm, '') }))
  const namesIn = (text: string, pattern: RegExp): string[] =>
    [...text.matchAll(pattern)].map((match) => match[1] ?? '')
  const definition =
    /CREATE (?:OR REPLACE |UNLOGGED )?(?:FUNCTION|PROCEDURE|TABLE|VIEW|TYPE|SEQUENCE|AGGREGATE)(?: IF NOT EXISTS)? allwrite\.(\w+)/g
  const definers = new Map<string, string[]>()
  for (const { owner, text } of files)
    for (const name of namesIn(text, definition)) definers.set(name, [...(definers.get(name) ?? []), owner])
  const used = files.flatMap(({ owner, text }) =>
    namesIn(text, /(?:allwrite\.|\bcall(?:Message)?\(\s*')(\w+)/g).flatMap((name) => {
      const owners = definers.get(name) ?? ['core']
      return owners.includes(owner) || owners.includes('core') ? [] : `${owner} → ${owners[0]}: ${name}`
    }),
  )
  const listed = Object.entries(sqlDependencies).flatMap(([user, features]) =>
    Object.entries(features).flatMap(([feature, names]) =>
      names.split(/\s+/).map((name) => `${user} → ${feature}: ${name}`),
    ),
  )
  deepEqual([...new Set(used)].toSorted(), listed.toSorted())
})

test('only an agent and a pool with clients load the SQL parser, which reserves 128 MiB', () => {
  const loaders = sources.filter((source) => isProduct(source) && source.text.includes("import('libpg-query')"))
  deepEqual(loaders.map(({ path }) => path).toSorted(), [
    'node/parser/parser.ts',
    'proxy/pool/statements/parse-tree.ts',
  ])
  const byPath = new Map(sources.map((source) => [source.path, source]))
  const loaded = new Set(['control/supervisor/supervisor.ts', 'main/proxy.ts', 'main/journal.ts', 'main/link.ts'])
  for (const path of loaded) {
    const imports = (byPath.get(path)?.text ?? '').matchAll(/^(?:import|export) (?!type )[^;']*? from '(\.[^']*)'/gm)
    for (const [, name = ''] of imports) loaded.add(join(dirname(path), name))
  }
  deepEqual([loaded.size > 300, loaded.has('node/parser/parser.ts')], [true, false])
})

test('a bundle loads no package until it needs one', () => {
  for (const name of Object.keys(entryPoints) as EntryPoint[]) {
    const imports = [...readFileSync(entryPointPath(name), 'utf8').matchAll(/^import (?:.* from )?"(.*)";$/gm)]
    const packages = imports.map(([, from = '']) => from).filter((from) => !isBuiltin(from))
    deepEqual([name, imports.length > 0, packages], [name, true, []])
  }
})

test('product code finds its files only through installation/paths.ts, so the build knows every entry point', () => {
  const found = sources.filter(
    (source) =>
      isProduct(source) &&
      !source.path.startsWith('console/ui/') &&
      /\bimport\.meta\b|\b__(?:dir|file)name\b/.test(withoutComments(source.text)),
  )
  deepEqual(
    found.map(({ path }) => path),
    ['installation/paths.ts'],
  )
})

test('product code imports no test helper', () => {
  const wrong = sources.filter(
    (source) => isProduct(source) && targetsOf(source).some((to) => /(^|\/)testing\//.test(to)),
  )
  deepEqual(
    wrong.map(({ path }) => path),
    [],
  )
})

/** The files that may rename, each with the reason why it does not replace a file's content. */
const renamers: Readonly<Record<string, string>> = {
  'wire/durable-file.ts': 'the helper itself',
  'control/data-dir/cluster-dir.ts': "moves a removed node's directory",
  'control/data-dir/new-cluster.ts': 'moves complete files out of the staging directory',
  'control/data-dir/template.ts': 'publishes a directory',
  'control/machines/journal-etcd.ts': "moves etcd's directory",
  'control/recovery/recovery.ts': "moves etcd's directory",
  'control/regions/enter-epoch.ts': 'moves directories',
  'control/logs/forward.ts': 'saves cursors twice a second, which need not be durable',
  'journal/etcd/leave.ts': 'swaps directories',
  'journal/file/disk.ts': 'provides rename to rollover.ts',
  'journal/file/rollover.ts': 'names a preallocated segment, which stays open, on a disk that tests simulate',
  'node/join/copy.ts': 'swaps a data directory and its certification log in a fixed order',
  'postgres/base-backup.ts': 'publishes a directory',
  'postgres/data-dir.ts': 'publishes a directory',
  'postgres/log-rotation.ts': 'rotates logs',
  'postgres/symlinks.ts': 'replaces a symbolic link',
}

test('files are replaced only through wire/durable-file.ts', () => {
  const pattern = /\brenameSync\b|\.rename\(|\{[^}]*\brename\b[^}]*\} from 'node:fs/
  const found = sources.filter((source) => isProduct(source) && pattern.test(withoutComments(source.text)))
  deepEqual(found.map(({ path }) => path).toSorted(), Object.keys(renamers).toSorted())
})

test('no write relies on the option flush, which Node.js ignores for strings', () => {
  const found = sources.filter(({ text }) => /writeFile(?:Sync)?\(.*\bflush\b/.test(withoutComments(text)))
  deepEqual(
    found.map(({ path }) => path),
    [],
  )
})

test('no directory has more than 25 product files', () => {
  const counts = new Map<string, number>()
  for (const { path } of [...sources, ...scripts].filter(isProduct))
    counts.set(dirname(path), (counts.get(dirname(path)) ?? 0) + 1)
  deepEqual(
    [...counts].filter(([, count]) => count > 25),
    [],
  )
})

/** Returns the lengths of a file's functions that have more than `linesMax` lines, including nested functions and methods. */
function functionLengths({ path, text }: Pick<Source, 'path' | 'text'>, linesMax: number): number[] {
  const lengths: number[] = []
  const visit = (node: unknown): void => {
    if (typeof node !== 'object' || node === null) return
    const { type, start, end } = node as { type?: string; start?: number; end?: number }
    const lines = type === undefined ? Infinity : text.slice(start, end).split('\n').length
    if (lines <= linesMax) return
    if (type === 'FunctionDeclaration' || type === 'FunctionExpression' || type === 'ArrowFunctionExpression')
      lengths.push(lines)
    for (const child of Object.values(node)) visit(child)
  }
  visit(parseAst(text, { lang: path.endsWith('.tsx') ? 'tsx' : 'ts' }))
  return lengths
}

/** The known violations of two rules. Lower a number when you remove some, and never raise it. */
const ratchets = { longFunctions: 102, wideSqlLines: 1627 }

function checkRatchet(name: keyof typeof ratchets, count: number, remedy: string): void {
  const advice = count > ratchets[name] ? remedy : `Lower ratchets.${name} to ${count}.`
  equal(count, ratchets[name], `${name}: found ${count}, expected ${ratchets[name]}. ${advice}`)
}

test('the number of functions over 70 lines only falls', () => {
  const sample = '// → → → →\nclass A { m() {\nreturn () => `}\n`\n} }\nfunction f() {}\n'
  deepEqual(functionLengths({ path: 'sample.ts', text: sample }, 1), [4, 2])
  const lengths = sources.filter(isProduct).flatMap((source) => functionLengths(source, 70))
  checkRatchet('longFunctions', lengths.length, 'Split the function that has grown.')
})

test('the number of SQL lines over 120 columns only falls', () => {
  const lines = scripts.filter(isProduct).flatMap(({ text }) => text.split('\n'))
  checkRatchet('wideSqlLines', lines.filter(({ length }) => length > 120).length, 'Wrap the lines that you have added.')
})

/** Returns the import cycles, each as the path from a file back to itself. */
const cyclesIn = (imports: ReadonlyMap<string, readonly string[]>): string[] => {
  const read = new Set<string>()
  const cycles: string[] = []
  const visit = (path: string, way: readonly string[]): void => {
    if (way.includes(path)) cycles.push([...way.slice(way.indexOf(path)), path].join(' → '))
    if (way.includes(path) || read.has(path)) return
    for (const next of imports.get(path) ?? []) visit(next, [...way, path])
    read.add(path)
  }
  for (const path of imports.keys()) visit(path, [])
  return cycles
}

test('there are no import cycles, including type-only imports', () => {
  deepEqual(cyclesIn(new Map(sources.map((source) => [source.path, targetsOf(source)]))), [])
})

test('every relative import includes the file extension and names an existing file', () => {
  const wrong = sources.flatMap(({ path, text }) =>
    importsOf(text)
      .filter((name) => !/\.tsx?$/.test(name) || !existsSync(resolve(sourceRoot, dirname(path), name)))
      .map((name) => `${path} imports ${name}`),
  )
  deepEqual(wrong, [])
})

test('every source file except tests starts with a doc comment', () => {
  const silent = [...sources, ...scripts]
    .filter(({ text, isTest }) => !isTest && !text.startsWith('/**'))
    .map(({ path }) => path)
  deepEqual(silent, [])
})

test('tests do not wait for fixed times', () => {
  // Polling a condition may pause for a few milliseconds. A long fixed wait only guesses that the condition holds.
  const pattern = /(?:setTimeout|delay|sleep)\((?:[^()]|\(\))*?\b(\d[\d_]*)\b/g
  const found = sources.flatMap(({ path, text, isTest }) =>
    isTest
      ? [...withoutComments(text).matchAll(pattern)]
          .filter(
            (match) => /^\s*await\b/.test(lineAt(text, match.index)) && Number(match[1]?.replaceAll('_', '')) > 200,
          )
          .map((match) => `${path}: ${match[0]}`)
      : [],
  )
  deepEqual(found, [])
})

test('property tests use the seed of the run', () => {
  const found = sources.filter(({ text }) => /from 'fast-[c]heck'/.test(text)).map(({ path }) => path)
  deepEqual(found, ['core/testing/property.ts'])
})

function lineAt(text: string, index: number): string {
  return text.slice(text.lastIndexOf('\n', index) + 1, index)
}

function withoutStrings(text: string): string {
  return text.replaceAll(/'(?:[^'\\\n]|\\.)*'|`(?:[^`\\]|\\[^])*`|"(?:[^"\\\n]|\\.)*"/g, (found) =>
    found.replaceAll(/[^\n]/g, '_'),
  )
}
