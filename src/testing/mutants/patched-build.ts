/**
 * Creates mutants by patching a copy of the compiled modules in a temporary directory, and bundling the product with the
 * patched module. The shipped code therefore contains no mutants, and no option or environment variable can enable one.
 *
 * @module
 */
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { extname, join } from 'node:path'
import { packageRoot as root } from '../../installation/paths.ts'

/** A change to one compiled file or SQL file. */
export interface Patch {
  /** The path relative to `dist/`, or to `src/` for SQL files, which are not compiled. */
  readonly file: string
  /**
   * The text to replace, which must occur exactly once. Write it as TypeScript emits it: without types, and indented by
   * four spaces per level.
   */
  readonly original: string
  readonly replacement: string
}

/** Unit tests import the `modules`. A `cluster` also needs patched bundles, which take seconds to build. */
export type PatchScope = 'modules' | 'cluster'

/** A copy of the checkout to which mutants are applied, one at a time. */
export interface PatchedBuild extends Disposable {
  readonly dist: string
  /** The path of the copy's `bin/allwrite`. */
  readonly bin: string
  /**
   * Applies the patch to the copy while `work` runs. A nested call adds a patch to another file.
   * @throws Error if the patch does not apply
   */
  withMutant(patch: Patch, scope: PatchScope, work: () => Promise<void>): Promise<void>
}

const bundler = join(root, 'scripts/build/bundle.mjs')

const placeOf = ({ file }: Patch): string => join(file.endsWith('.sql') ? 'src' : 'dist', file)

/** Counts the occurrences of the original text in the file. If the count is not 1, the patch is stale. */
export const countPatchMatches = (patch: Patch): number =>
  readFileSync(join(root, placeOf(patch)), 'utf8').split(patch.original).length - 1

export const openPatchedBuild = (): PatchedBuild => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-mutants-'))
  const dist = join(dir, 'dist')
  const isCode = (path: string): boolean => extname(path) === '' || path.endsWith('.js')
  const isSql = (path: string): boolean => extname(path) === '' || path.endsWith('.sql')
  cpSync(join(root, 'dist'), dist, { recursive: true, filter: isCode })
  cpSync(join(root, 'src'), join(dir, 'src'), { recursive: true, filter: isSql })
  mkdirSync(join(dir, 'bin'))
  for (const file of ['bin/allwrite', 'package.json']) cpSync(join(root, file), join(dir, file))
  symlinkSync(join(root, 'node_modules'), join(dir, 'node_modules'))
  /** The patched modules, by their source files. */
  const patches = new Map<string, string>()
  return {
    dist,
    bin: join(dir, 'bin', 'allwrite'),
    withMutant: async (patch, scope, work) => {
      if (countPatchMatches(patch) !== 1) throw new Error(`the mutant does not fit ${patch.file}: ${patch.original}`)
      const path = join(dir, placeOf(patch))
      const whole = readFileSync(path, 'utf8')
      const [before, behind] = whole.split(patch.original)
      const patched = `${before}${patch.replacement}${behind}`
      writeFileSync(path, patched)
      // The bundles contain no SQL.
      const needsBundles = scope === 'cluster' && patch.file.endsWith('.js')
      const source = join(root, 'src', patch.file.replace(/\.js$/, '.ts'))
      if (patch.file.endsWith('.js')) patches.set(source, patched)
      try {
        if (needsBundles) {
          const { bundleEntryPoints } = await import(bundler)
          await bundleEntryPoints(root, join(dist, 'main'), patches)
        }
        await work()
      } finally {
        patches.delete(source)
        writeFileSync(path, whole)
        if (needsBundles) cpSync(join(root, 'dist/main'), join(dist, 'main'), { recursive: true })
      }
    },
    [Symbol.dispose]: () => rmSync(dir, { recursive: true, force: true }),
  }
}
