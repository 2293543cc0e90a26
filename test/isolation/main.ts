/**
 * `npm run isolation -- folder [name …] [--out DIR]` runs the isolation specs in a directory (src/test/isolation/specs
 * in PostgreSQL's sources), or the named ones in the given order. Each runs on a bare PostgreSQL and through the
 * cluster endpoint. The command prints the differences, and writes every differing permutation to DIR.
 *
 * The exit code is 1 if a difference is not listed, if a node leaves service or diverges, or if a spec does not finish.
 * Such a failure is reported, and the next spec runs.
 *
 * @module
 */
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { withoutConflicts } from '#testing/conflict-check.ts'
import { fieldsOf } from '#testing/errors.ts'
import { failedNodeStates, cleanUp, startTargets, type Targets } from '../suites/targets.ts'
import { compareSpec, unexpected, type Difference } from './compare.ts'
import { differences, notRun } from './differences.ts'
import { parseSpec } from './spec.ts'

/** The maximum number of differing permutations printed per spec. */
const shownMax = 2

const say = (line: string): boolean => process.stdout.write(`${line}\n`)

const textOf = ({ bare, cluster }: Difference): string =>
  [
    ['  bare', bare],
    ['  cluster', cluster],
  ]
    .map(([who, lines]) => `${String(who)}\n    ${[lines].flat().join('\n').replaceAll('\n', '\n    ')}`)
    .join('\n')

/** @returns whether the spec had the expected result */
const runOne = async (folder: string, name: string, targets: Targets, out: string | undefined): Promise<boolean> => {
  const begun = performance.now()
  const { changes } = targets.cluster
  const changesBefore = changes.length
  const spec = parseSpec(readFileSync(join(folder, `${name}.spec`), 'utf8'))
  let isSame = false
  try {
    const known = differences[name]
    const compare = () => compareSpec(spec, known, targets)
    const { different, faults } = await (known === undefined ? withoutConflicts(targets.cluster, compare) : compare())
    isSame = different.length === 0
    const open = unexpected(different, known)
    const left = changes.slice(changesBefore).filter(({ state }) => failedNodeStates.has(state))
    const verdict = different.length === 0 ? 'same' : open.length === 0 ? 'known' : 'DIFFERS'
    const seconds = ((performance.now() - begun) / 1000).toFixed(1)
    say(`${name}: ${verdict}, ${different.length} of ${spec.permutations.length} permutations differ, ${seconds} s`)
    for (const { id, state } of left) say(`  ! ${id} ${state}`)
    for (const fault of faults) say(`  ! ${fault}`)
    if (out !== undefined && different.length > 0)
      writeFileSync(join(out, `${name}.txt`), `${different.map(textOf).join('\n\n')}\n`)
    for (const each of open.slice(0, shownMax)) say(textOf(each))
    if (known !== undefined && different.length === 0) say('  is listed as different, and is not')
    return (
      open.length === 0 && left.length === 0 && faults.length === 0 && different.length > 0 === (known !== undefined)
    )
  } catch (error) {
    say(`${name}: FAILED, ${fieldsOf(error).message}`)
    // A node may still be recovering.
    await assertAllEqual(targets.cluster)
    return false
  } finally {
    // A spec without a teardown leaves tables, whose differences would count for all later specs.
    if (spec.tearDown === undefined || !isSame)
      await Promise.all([targets.bare.url, targets.cluster.urlOf(1)].map((url) => cleanUp(url)))
  }
}

const { values, positionals } = parseArgs({ allowPositionals: true, options: { out: { type: 'string' } } })
const [folder, ...names] = positionals
if (folder === undefined) {
  process.stderr.write('which folder?\nHINT:  src/test/isolation/specs of the sources of PostgreSQL.\n')
  process.exitCode = 2
} else {
  if (values.out !== undefined) mkdirSync(values.out, { recursive: true })
  const all = readdirSync(folder)
    .filter((file) => file.endsWith('.spec'))
    .map((file) => file.slice(0, -'.spec'.length))
    .toSorted()
  const wanted = names.length > 0 ? names : all.filter((name) => notRun[name] === undefined)
  for (const name of all.filter((each) => !wanted.includes(each) && names.length === 0))
    say(`${name}: not run, ${notRun[name] ?? ''}`)
  // The pool would otherwise hide the serialization failures that the specs provoke.
  await using targets = await startTargets(['--pool', 'maskConflicts='])
  let right = 0
  for (const name of wanted) if (await runOne(folder, name, targets, values.out)) right += 1
  if (right < wanted.length) process.exitCode = 1
  await assertAllEqual(targets.cluster)
  await assertSameCatalogs(targets.cluster)
  say(`${right} of ${wanted.length} specs as they should be; the nodes are equal`)
}
