/** Remembers which test files have passed on the current source, so that the full suite can be finished in several runs. */
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

/**
 * Loads the progress of an earlier run. It is discarded if the commit, an uncommitted change, a setting or the requested
 * seed differs.
 * @param env the environment of the run
 * @param drawSeed returns the seed for a run that starts from the beginning
 */
export function openProgress(root, env, drawSeed) {
  const { ALLWRITE_TEST_SEED: seed, ...variables } = env
  const file = join(root, 'dist', '.test-progress.json')
  const source = sourceOf(root)
  const settings = settingsOf(variables)
  const saved = read(file)
  const resumes =
    source !== undefined && saved?.source === source && saved.settings === settings && (!seed || saved.seed === seed)
  const state = resumes ? saved : { source, settings, seed: seed || drawSeed(), passed: [] }
  return {
    seed: state.seed,
    hasPassed: (path) => state.passed.includes(path),
    record(path) {
      state.passed.push(path)
      writeFileSync(`${file}.new`, JSON.stringify(state))
      renameSync(`${file}.new`, file)
    },
    /** Makes the next run start from the beginning. */
    clear: () => rmSync(file, { force: true }),
  }
}

/** A digest of the commit and of all uncommitted changes; undefined outside a git checkout. */
function sourceOf(root) {
  const git = (...args) => execFileSync('git', args, { cwd: root, maxBuffer: 2 ** 30, stdio: 'pipe' })
  try {
    const hash = createHash('sha256')
      .update(git('rev-parse', 'HEAD'))
      .update(git('diff', '--binary', 'HEAD'))
    for (const path of git('ls-files', '-z', '--others', '--exclude-standard').toString().split('\0').filter(Boolean))
      hash.update(path).update(readFileSync(join(root, path)))
    return hash.digest('hex')
  } catch {
    return undefined
  }
}

/** Identifies the ALLWRITE_ variables, which can change what a test checks. It is a digest because some hold secrets. */
function settingsOf(variables) {
  const names = Object.keys(variables).filter((name) => name.startsWith('ALLWRITE_'))
  const settings = names.sort().map((name) => [name, variables[name]])
  return createHash('sha256').update(JSON.stringify(settings)).digest('hex')
}

function read(file) {
  try {
    return JSON.parse(readFileSync(file, 'utf8'))
  } catch {
    return undefined
  }
}
