/**
 * Runs random scripts in both protocols while the node commits, rejects and aborts at random moments, and checks that
 * the client protocol stays correct. Set `ALLWRITE_FUZZ_MS` for a longer run.
 *
 * Invariants, checked after every step:
 * 1. Each Query and each Sync gets one ReadyForQuery, within {@link hangMsMax}.
 * 2. Its status matches the backend: `T` or `E` exactly while the client's transaction block is open.
 * 3. Rows that were reported as committed exist, and rows that were reported as rolled back do not.
 */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId, position } from '../../core/ids.ts'
import { createRandom, testSeed } from '../../core/testing/random.ts'
import { copyData, copyDone, flush, query, sync } from '../../wire/pgwire/messages.ts'
import type { Conflict } from '../contract.ts'
import { connectDirectly, show, FakeNodeApi, type RawClient, type SessionConnection } from './testing/fixtures.ts'
import { run } from './testing/scripts.ts'
import { sessionServer, valueOf, type SessionServer } from './testing/server.ts'

const runMs = Number(process.env['ALLWRITE_FUZZ_MS'] ?? 3_000)
const seed = testSeed()
/** Only a hang takes this long. Statements sleep for at most 30 ms, but the machine may be busy with other tests. */
const hangMsMax = 30_000
const sessionsMax = 4

const conflict: Conflict = {
  table: 'public.t',
  key: undefined,
  winner: nodeId(2),
  position: position(7),
  reason: 'brute_force',
}

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

class Fuzzed {
  readonly #random: () => number
  readonly #client: RawClient
  readonly #through: SessionConnection
  readonly #admin: RawClient
  readonly #log: string[] = []
  /** The ids inserted in the open transaction block. Empty in autocommit mode. */
  #open: number[] = []
  readonly committed: number[] = []
  readonly lost: number[] = []
  #status = 'I'
  #next: number
  steps = 0

  constructor(through: SessionConnection, admin: RawClient, random: () => number, first: number) {
    this.#through = through
    this.#client = through.client
    this.#admin = admin
    this.#random = random
    this.#next = first
  }

  #pick<T>(choices: readonly T[]): T {
    return choices[Math.floor(this.#random() * choices.length)] as T
  }

  /** Returns a random statement and, for an insert, the unique id of its row. */
  #statement(): { readonly sql: string; readonly id?: number } {
    const id = this.#next++
    return this.#pick<{ readonly sql: string; readonly id?: number }>([
      { sql: 'select count(*) from t' },
      { sql: "select 'a;b', pg_sleep(0.01)" },
      { sql: `update t set v = v || ';' where id = ${id % 3}` },
      { sql: 'select id from t where id < 3 for update' },
      { sql: 'select 1/0' },
      { sql: `do $$ begin perform pg_sleep(0.01); exception when query_canceled then null; end $$` },
      { sql: 'set work_mem = 5000' },
      { sql: 'savepoint s' },
      { sql: 'selec' },
      { sql: `insert into t values (${id}, 'a')`, id },
      { sql: `insert into t values (${id}, ';')`, id },
    ])
  }

  /** Randomly aborts the transaction now, soon or not at all. Never waits. */
  #interfere(): void {
    if (this.#random() < 0.4) return
    const abort = (): void => void this.#through.participant.abort(conflict)
    const when = this.#random()
    if (when < 0.3) abort()
    else if (when < 0.6) setImmediate(abort)
    else setTimeout(abort, this.#random() * 15)
  }

  async #answer(what: string, syncs: number): Promise<string[]> {
    this.#log.push(what)
    let timer: NodeJS.Timeout | undefined
    const hung = new Promise<never>((_resolve, reject) => {
      timer = setTimeout(() => reject(new Error('it hangs')), hangMsMax)
    })
    try {
      const lines = (await Promise.race([this.#client.until('Z', syncs), hung])).map(show)
      this.#log.push(...lines.map((line) => `  ${line}`))
      assert.equal(lines.filter((line) => line.startsWith('Z')).length, syncs, 'one ReadyForQuery for each')
      this.#status = lines.at(-1)?.charAt(3) ?? '?'
      return lines
    } catch (thrown) {
      throw new Error(`seed ${seed}: ${String(thrown)}\n${this.#log.slice(-40).join('\n')}`, { cause: thrown })
    } finally {
      clearTimeout(timer)
    }
  }

  #settle(ids: readonly number[], committed: boolean): void {
    ;(committed ? this.committed : this.lost).push(...ids)
  }

  async step(): Promise<void> {
    this.steps++
    this.#interfere()
    const before = this.#status
    const kind = this.#random()
    if (before === 'I' ? kind < 0.2 : kind < 0.3) await this.#control()
    else if (kind < 0.6) await this.#simple()
    else if (kind < 0.9) await this.#extended()
    else await this.#copy()
    if (this.#random() < 0.1) await this.#truth()
  }

  async #control(): Promise<void> {
    const sql = this.#status === 'I' ? 'begin' : this.#pick(['commit', 'commit', 'rollback'])
    const extended = this.#random() < 0.5
    this.#client.send(...(extended ? [...run(sql), sync] : [query(sql)]))
    const lines = await this.#answer(sql, 1)
    if (sql === 'begin') {
      assert.ok(this.#status !== 'I' || lines.some((line) => line.startsWith('E')), 'a block is open')
      return
    }
    const committed = lines.some((line) => line.startsWith('C "COMMIT'))
    this.#settle(this.#open.splice(0), committed)
    assert.equal(this.#status, 'I', this.#log.slice(-10).join('\n'))
  }

  async #simple(): Promise<void> {
    const statements = Array.from({ length: this.#random() < 0.7 ? 1 : 3 }, () => this.#statement())
    const text = statements.map(({ sql }) => sql).join('; ')
    this.#client.send(query(text))
    this.#ran(statements, await this.#answer(text, 1))
  }

  async #extended(): Promise<void> {
    const statements = Array.from({ length: this.#random() < 0.6 ? 1 : 3 }, () => this.#statement())
    for (const { sql } of statements) {
      this.#client.send(...run(sql))
      if (this.#random() < 0.3) {
        this.#client.send(flush)
        if (this.#random() < 0.5) await new Promise((resolve) => setTimeout(resolve, this.#random() * 5))
        this.#interfere()
      }
    }
    this.#client.send(sync)
    this.#ran(statements, await this.#answer(`extended ${statements.map(({ sql }) => sql).join(' | ')}`, 1))
  }

  async #copy(): Promise<void> {
    const id = this.#next++
    this.#client.send(query('copy t from stdin'))
    // Send the data whether or not the COPY began. The server drops data that it does not expect.
    this.#client.send(copyData(Buffer.from(`${id}\tc\n`)))
    if (this.#random() < 0.5) {
      await new Promise((resolve) => setTimeout(resolve, this.#random() * 5))
      this.#interfere()
    }
    this.#client.send(copyDone)
    this.#ran([{ sql: 'copy', id }], await this.#answer(`copy ${id}`, 1))
  }

  /**
   * Records the expected rows. An error rolls back a whole implicit transaction and, in a block, all earlier statements
   * too.
   */
  #ran(statements: readonly { readonly sql: string; readonly id?: number }[], lines: readonly string[]): void {
    const ids = statements.flatMap(({ id }) => (id === undefined ? [] : [id]))
    const failed = lines.some((line) => line.startsWith('E'))
    if (this.#status === 'I') {
      assert.equal(this.#open.length, 0, 'a block ends by COMMIT or ROLLBACK only')
      this.#settle(ids, !failed)
    } else if (this.#status === 'T') {
      assert.ok(!failed, `an error without a failed block: ${this.#log.slice(-10).join('\n')}`)
      this.#open.push(...ids)
    } else this.#settle([...this.#open.splice(0), ...ids], false)
  }

  /** Checks that a reported idle status matches the backend's state. */
  async #truth(): Promise<void> {
    if (this.#status !== 'I') return
    const state = await valueOf(this.#admin, `select state from pg_stat_activity where pid = ${this.#through.pid}`)
    assert.ok(state === 'idle' || state === 'active', `${state} though the client was told I`)
  }

  /** Returns the log lines around the statement that names a row. */
  about(id: number): string {
    const at = this.#log.findIndex((line) => line.includes(String(id)))
    return this.#log.slice(Math.max(0, at - 15), at + 25).join('\n')
  }

  async finish(): Promise<void> {
    if (this.#status === 'I') return
    this.#client.send(query('rollback'))
    await this.#answer('rollback', 1)
    this.#settle(this.#open.splice(0), false)
  }
}

test(`the client protocol stays correct whatever the node does (seed ${seed})`, async (t) => {
  const random = createRandom(seed).next
  const [, database] = await cluster.createDatabasePair('fuzz')
  const nodeApi = new FakeNodeApi()
  nodeApi.at = 7
  const deadline = performance.now() + runMs
  let steps = 0
  let committed = 0
  /**
   * Decides each submission's outcome: mostly a commit, otherwise a conflict, a rejection or an abort after submission.
   */
  nodeApi.submit = async (submission) => {
    nodeApi.nonces.delete(submission.nonce)
    const what = random()
    if (what < 0.1) return { kind: 'aborted', conflict: { ...conflict, reason: 'certification' } }
    if (what < 0.15) return { kind: 'refused', error: new AllwriteError('too_large', 'too large') }
    if (what < 0.4) await new Promise((resolve) => setTimeout(resolve, random() * 5))
    if (what < 0.5) void submission.participant.abort(conflict)
    // There is no journal to apply a transaction that the backend did not commit, so report it as aborted.
    return (await submission.participant.commit())
      ? { kind: 'committed', position: position(9), local: true }
      : { kind: 'aborted', conflict }
  }
  const one = async (first: number): Promise<void> => {
    const admin = await connectDirectly(cluster.server, database)
    await using through = await cluster.connectSession(database, nodeApi, {
      terminateBackend: () => Promise.reject(new Error(`seed ${seed}: nothing here resists a cancel`)),
    })
    const fuzzed = new Fuzzed(through, admin, createRandom(Math.floor(random() * 2 ** 31)).next, first)
    while (performance.now() < deadline) await fuzzed.step()
    await fuzzed.finish()
    steps += fuzzed.steps
    committed += fuzzed.committed.length
    const rows =
      (await valueOf(
        admin,
        `select string_agg(id::text, ',') from t where id between ${first} and ${first + 1e7 - 1}`,
      )) ?? ''
    const there = new Set(rows.split(',').map(Number))
    for (const id of fuzzed.committed)
      assert.ok(there.has(id), `seed ${seed}: row ${id} was committed and is not there\n${fuzzed.about(id)}`)
    for (const id of fuzzed.lost)
      assert.ok(!there.has(id), `seed ${seed}: row ${id} was lost and is there\n${fuzzed.about(id)}`)
    await admin.end()
  }
  await Promise.all(Array.from({ length: sessionsMax }, (_, index) => one(1e8 + index * 1e7)))
  assert.equal(nodeApi.nonces.size, 0)
  t.diagnostic(`${steps} steps, ${committed} rows committed`)
  assert.ok(committed > 0)
})
