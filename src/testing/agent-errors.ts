/**
 * Fails a test file if an agent logs an ERROR that the file did not expect. An ERROR asks an operator to act, so only an
 * injected fault may cause one.
 *
 * A pattern is matched against one line for each log entry, which has the same form for JSON and text logs:
 *
 *     TIME NODE ERROR message field=value …: ErrorName: error message
 *
 * @module
 */
import { readFileSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { errnoOf } from './errors.ts'

/**
 * An agent exits because its PostgreSQL server, one of its own connections or its data directory is gone. The cause
 * that it logs depends on which loss it notices first, so every cause matches except a programming error.
 * If the disk is full, the entry can end before its message.
 */
export const serverLost =
  /ERROR (node is exiting|agent is exiting|a submission has no outcome|could not roll back|in a truncated line)(?!.*(TypeError|RangeError|ReferenceError|invariant broken|was inconsistent))/

/** An agent closes all sessions because its PostgreSQL server has been suspended for a long time. */
export const serverHung = /ERROR PostgreSQL is still not responding/

/** An agent exits because PostgreSQL delays the restart of an apply worker, as it does after the clock was set back. */
export const applyWorkerLost = /ERROR (node|agent) is exiting.*did not restart its apply worker/

/** An agent exits to be rebuilt, because the journal no longer has the entries that it needs. */
export const journalTrimmed =
  /ERROR (node|agent) is exiting.*(is no longer stored|but the journal begins at|cannot certify position)/

/** A node detects that its data differs from that of the other nodes, and exits to be rebuilt. */
export const nodeDiverged = /node n\d+ is inconsistent|the node was inconsistent/

/** Disables the check, for example for a build that is broken on purpose. */
export const anyError = /ERROR|FATAL/

export interface AgentErrors {
  /** Allows matching entries, whether they were logged before or after this call. */
  expect(...patterns: readonly RegExp[]): void
  /** Allows all entries that are logged while `action` runs. */
  ignoreDuring(action: () => Promise<void>): Promise<void>
  /** Returns the entries that are not allowed. */
  unexpected(): readonly string[]
  /**
   * Prints the entries that are not allowed, and makes the process exit with 1. It does not throw, because node:test
   * skips the remaining `after` hooks if one throws, and their processes would keep running.
   */
  check(): void
}

/** The number of entries that a failure prints. */
const printedMax = 20

/** Watches the agents' logs in a cluster's directory. Entries that already exist, as in a copied directory, are allowed. */
export const watchAgentErrors = (dir: string, expected: readonly RegExp[] = []): AgentErrors => {
  const patterns = [...expected]
  const ignored = new Set(readErrors(dir))
  const unexpected = (): readonly string[] =>
    readErrors(dir).filter((entry) => !ignored.has(entry) && !patterns.some((pattern) => pattern.test(entry)))
  return {
    expect: (...more) => void patterns.push(...more),
    async ignoreDuring(action) {
      const before = new Set(readErrors(dir))
      await action()
      for (const entry of readErrors(dir)) if (!before.has(entry)) ignored.add(entry)
    },
    unexpected,
    check() {
      const entries = unexpected()
      if (entries.length === 0) return
      for (const entry of entries) ignored.add(entry)
      const lines = entries.slice(0, printedMax).map((entry) => `  ${entry}\n`)
      process.stderr.write(`not ok - an agent logged an unexpected ERROR\n  ---\n${lines.join('')}  ...\n`)
      process.exitCode = 1
    },
  }
}

const readErrors = (dir: string): readonly string[] =>
  unlessMissing(() => readdirSync(dir), [])
    .filter((name) => /^n\d+$/.test(name))
    .flatMap((node) => ['agent.log.1', 'agent.log'].map((name) => join(dir, node, name)))
    .flatMap((path) => errorsIn(unlessMissing(() => readFileSync(path, 'utf8'), '')))

/** Tests and the product remove directories of nodes at any time. */
const unlessMissing = <T>(read: () => T, fallback: T): T => {
  try {
    return read()
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return fallback
    throw error
  }
}

/** Matches a JSON entry of pino's level `error` or `fatal`, or a text entry and the first line of its stack trace. */
const errorEntry = /^(\{"level":[56]0,.*)|^(\d\S+Z n\d+ (?:ERROR|FATAL) .*)(?:\n {4}(.*))?/gm

const errorsIn = (log: string): readonly string[] =>
  [...log.matchAll(errorEntry)].map(([, json, head = '', cause]) =>
    json === undefined ? withCause(head, cause) : describeJson(json),
  )

const withCause = (head: string, cause: string | undefined): string =>
  cause === undefined ? head : `${head}: ${cause}`

interface JsonEntry {
  readonly level: number
  readonly time: number
  readonly node: string
  readonly msg: string
  readonly err?: { readonly stack?: string; readonly message?: string }
}

const describeJson = (line: string): string => {
  try {
    const { level: _, time, node, msg, err, ...fields }: JsonEntry = JSON.parse(line)
    const values = Object.entries(fields).map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    const head = [new Date(time).toISOString(), node, 'ERROR', msg, ...values].join(' ')
    return withCause(head, (err?.stack ?? err?.message)?.split('\n')[0])
  } catch {
    return `ERROR in a truncated line: ${line}` // a full disk or a power loss can truncate a line
  }
}
