/**
 * Runs the third-party programs that tests use, such as psql, pgbench and sysbench.
 *
 * @module
 */
import { execFileSync, spawn } from 'node:child_process'
import { findInstaller, installPackage, installedBinDir, type CondaForgePackage } from '../postgres/index.ts'

export { condaForgeBinDir } from '../postgres/index.ts'
import { signal, withDescendants } from './processes.ts'

export interface ToolResult {
  readonly code: number | null
  readonly stdout: string
  readonly stderr: string
}

export interface ToolOptions {
  readonly env?: Readonly<Record<string, string>>
  readonly input?: string
  readonly cwd?: string
  /** The timeout after which the program gets SIGKILL, ms. */
  readonly msMax?: number
}

/** For node:test's `skip`: returns a reason if the program is not installed, and false otherwise. */
export const missing = (tool: string): string | false => {
  try {
    execFileSync('sh', ['-c', `command -v ${tool}`], { stdio: 'ignore' })
    return false
  } catch {
    return `${tool} is not installed`
  }
}

/** Returns the directory with a package's programs, and installs the package if necessary. */
export const provideFromCondaForge = async (wanted: CondaForgePackage): Promise<string> => {
  const [installed, installer] = [installedBinDir(wanted), findInstaller()]
  if (installed !== undefined) return installed
  if (installer === undefined) throw new Error('there is no micromamba')
  await installPackage(wanted, installer, () => undefined)
  return provideFromCondaForge(wanted)
}

/** Runs a program to completion and returns its output. The caller must check the exit code. */
export const run = (tool: string, args: readonly string[], options: ToolOptions = {}): Promise<ToolResult> =>
  new Promise((resolve, reject) => {
    const child = spawn(tool, args, { cwd: options.cwd, env: { ...process.env, ...options.env }, stdio: 'pipe' })
    const chunks = { stdout: '', stderr: '' }
    child.stdout.setEncoding('utf8').on('data', (text: string) => (chunks.stdout += text))
    child.stderr.setEncoding('utf8').on('data', (text: string) => (chunks.stderr += text))
    const timer = setTimeout(() => {
      // A surviving descendant would keep the pipes open, and `close` would never fire.
      for (const { pid } of withDescendants(child.pid === undefined ? [] : [child.pid])) signal(pid, 'SIGKILL')
      for (const stream of [child.stdout, child.stderr]) stream.destroy()
    }, options.msMax ?? 300_000)
    child.once('error', reject)
    child.once('close', (code) => {
      clearTimeout(timer)
      resolve({ code, ...chunks })
    })
    child.stdin.on('error', () => undefined) // a program that does not read its input may close it
    child.stdin.end(options.input ?? '')
  })

/** libpq's environment for a URL, so that no password shows in a process list. */
export const libpqEnv = (url: string): Record<string, string> => {
  const { hostname, port, username, password, pathname } = new URL(url)
  return {
    PGHOST: hostname,
    PGPORT: port,
    PGUSER: decodeURIComponent(username),
    PGPASSWORD: decodeURIComponent(password),
    PGDATABASE: decodeURIComponent(pathname.slice(1)),
  }
}
