/**
 * Runs isolation specs like PostgreSQL's isolationtester.c, and prints the same information: waits, results, errors,
 * notices and notifications.
 *
 * There are two differences. Every permutation has its own connections and ends with a ROLLBACK on each, so a failed
 * permutation does not affect the next. If one statement of a multi-statement step fails, only the error is shown.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { Client, type Notification, type QueryArrayResult } from 'pg'
import { fieldsOf } from '#testing/errors.ts'
import type { Spec, PermutationStep } from './spec.ts'

/** Returns the URL of a node. */
export type UrlOf = (node: number) => string

/** Returns the lines that describe the data after a permutation's last step, before its teardown. */
export type ContentOf = () => Promise<readonly string[]>

/**
 * The step timeout in ms, like PGISOLATIONTIMEOUT. A step is cancelled after this time, and the permutation is
 * abandoned after twice this time.
 */
const stepMsMax = 30_000
/** The interval for polling whether a step waits for a lock, in ms. */
const lookMs = 10

interface Place {
  readonly client: Client
  readonly name: string
  readonly pid: number
  /**
   * The control connection on this session's node. `pidsHere` lists the spec's sessions on that node, because sessions
   * do not wait across nodes.
   */
  readonly control: Client
  readonly pidsHere: number[]
  notices: number
  notifications: string[]
  /** The step that was sent last. */
  running: Running | undefined
}

interface Running {
  readonly turn: PermutationStep
  readonly place: Place
  /** Each session's notice count at the time when the step was sent. */
  readonly noticesThen: ReadonlyMap<string, number>
  answer: string[] | undefined
  told: boolean
}

const cells = ({ fields, rows }: QueryArrayResult<(string | null)[]>): string[] => {
  if (fields.length === 0) return []
  const lines = rows.map((row) => row.map((cell) => cell ?? '').join('|'))
  return [fields.map(({ name }) => name).join('|'), ...lines, `(${rows.length} ${rows.length === 1 ? 'row' : 'rows'})`]
}

/** @returns the printed lines of the response */
const ask = async (client: Client, sql: string): Promise<string[]> => {
  try {
    // Disable type parsing, so that every value stays as the server sent it.
    const query = { text: sql, rowMode: 'array', types: { getTypeParser: () => (value: string) => value } } as const
    const answer: QueryArrayResult<(string | null)[]> | QueryArrayResult<(string | null)[]>[] =
      await client.query(query)
    return (Array.isArray(answer) ? answer : [answer]).flatMap(cells)
  } catch (thrown) {
    const { code, message } = fieldsOf(thrown)
    const severity: unknown = Reflect.get(Object(thrown), 'severity')
    return [code === '' ? 'the connection was closed' : `${String(severity)}:  ${message}`]
  }
}

/** Named connections that last for all permutations of a spec, as in PostgreSQL's isolationtester. */
export class Connections implements AsyncDisposable {
  readonly #clients = new Map<string, Client>()

  async get(url: string, name = ''): Promise<Client> {
    const key = `${url} ${name}`
    const known = this.#clients.get(key)
    if (known) return known
    const client = new Client(url)
    client.on('error', () => undefined) // a spec may end a session's backend
    client.on('end', () => this.#clients.delete(key))
    await client.connect()
    this.#clients.set(key, client)
    return client
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#clients.values()].map((client) => client.end()))
  }
}

const isBlocked = async ({ control, pid, pidsHere }: Place): Promise<boolean> => {
  const { rows } = await control.query<{ blocked: boolean }>(
    'select pg_isolation_test_session_is_blocked($1, $2) as blocked',
    [pid, pidsHere],
  )
  return rows[0]?.blocked === true
}

class Permutation {
  readonly #places = new Map<string, Place>()
  readonly #waiting: Running[] = []
  readonly lines: string[] = []

  add(place: Place): void {
    this.#places.set(place.name, place)
  }

  async run(turns: readonly PermutationStep[]): Promise<void> {
    for (const turn of turns) {
      const place = this.#places.get(turn.step.session)
      if (!place) throw new Error(`there is no session ${turn.step.session}`)
      // The session's previous step must complete first.
      while (place.running && !place.running.told)
        if (!(await this.#complete())) await this.#whenSomeoneGoesOn(place.running)
      const running = this.#send(turn, place)
      this.#waiting.push(running)
      const isForced = turn.blockers.some(({ kind }) => kind === 'once')
      if (isForced || !(await this.#settles(running)))
        this.lines.push(`step ${turn.step.name}: ${turn.step.sql} <waiting ...>`)
      else this.#tell(running, `step ${turn.step.name}: ${turn.step.sql}`)
      await this.#complete()
    }
    for (let last = this.#waiting[0]; last; last = this.#waiting[0])
      if (!(await this.#complete())) await this.#whenSomeoneGoesOn(last)
  }

  #send(turn: PermutationStep, place: Place): Running {
    const noticesThen = new Map([...this.#places].map(([name, { notices }]) => [name, notices]))
    const running: Running = { turn, place, noticesThen, answer: undefined, told: false }
    place.running = running
    void ask(place.client, turn.step.sql).then((answer) => {
      running.answer = answer
    })
    return running
  }

  /**
   * Waits until the step responds or blocks on a lock. Returns true if it has responded and no blocker in the spec
   * delays reporting it.
   */
  async #settles(running: Running): Promise<boolean> {
    const deadline = performance.now() + stepMsMax
    while (!running.answer) {
      await delay(lookMs)
      if (running.answer) break
      if ((await isBlocked(running.place)) && !running.answer) return false
      if (performance.now() > deadline) await this.#cancel(running, deadline)
    }
    return !this.#isHeld(running)
  }

  async #cancel({ turn, place }: Running, deadline: number): Promise<void> {
    if (performance.now() > deadline + stepMsMax) throw new Error(`step ${turn.step.name} does not come to its end`)
    this.lines.push(`isolationtester: canceling step ${turn.step.name}`)
    await place.control.query('select pg_cancel_backend($1)', [place.pid])
    await delay(1_000)
  }

  #isHeld({ turn, noticesThen }: Running): boolean {
    return turn.blockers.some((blocker) => {
      if (blocker.kind === 'once') return false
      if (blocker.kind === 'step') return this.#waiting.some((other) => other.turn.step.name === blocker.step)
      const session = [...this.#places.values()].find(({ running }) => running?.turn.step.name === blocker.step)
      return session !== undefined && session.notices - (noticesThen.get(session.name) ?? 0) < blocker.count
    })
  }

  /** Reports every waiting step that has completed. Steps that still wait for a lock remain in the list. */
  async #complete(): Promise<boolean> {
    let any = false
    for (let again = true; again;) {
      again = false
      // Iterate over a copy, because reporting a step removes it from the list.
      for (const running of this.#waiting.slice()) {
        if (!(await this.#settles(running))) continue
        this.#tell(running, `step ${running.turn.step.name}: <... completed>`)
        again = any = true
      }
    }
    return any
  }

  async #whenSomeoneGoesOn(running: Running): Promise<void> {
    const deadline = performance.now() + stepMsMax
    while (!this.#waiting.some((each) => each.answer && !this.#isHeld(each))) {
      await delay(lookMs)
      if (performance.now() > deadline) await this.#cancel(running, deadline)
    }
  }

  #tell(running: Running, line: string): void {
    running.told = true
    this.#waiting.splice(this.#waiting.indexOf(running), 1)
    this.lines.push(line, ...(running.answer ?? []), ...running.place.notifications.splice(0))
  }
}

/** @returns the lines printed for one permutation */
const runPermutation = async (
  spec: Spec,
  turns: readonly PermutationStep[],
  open: (node: number, session?: string) => Promise<Client>,
  contentOf: ContentOf,
): Promise<string[]> => {
  const controls = new Map<number, Client>()
  const permutation = new Permutation()
  const main = await open(1)
  controls.set(1, main)
  for (const sql of spec.setUps) permutation.lines.push(...(await ask(main, sql)))
  const places: Place[] = []
  const pidsOf = new Map<number, number[]>()
  for (const { name, node } of spec.sessions) {
    const client = await open(node, name)
    const control = controls.get(node) ?? (await open(node))
    controls.set(node, control)
    const { rows } = await client.query<{ pid: number }>(
      `select pg_backend_pid() as pid, set_config('application_name', 'isolation/' || $1, false)`,
      [name],
    )
    const pidsHere = pidsOf.get(node) ?? []
    pidsOf.set(node, pidsHere)
    const pid = rows[0]?.pid ?? 0
    pidsHere.push(pid)
    const place: Place = { client, name, pid, control, pidsHere, notices: 0, notifications: [], running: undefined }
    client.on('notice', ({ severity, message }) => {
      place.notices += 1
      permutation.lines.push(`${name}: ${severity}:  ${message}`)
    })
    client.on('notification', ({ channel, payload, processId }: Notification) => {
      const sender = places.find((each) => each.pid === processId)?.name ?? 'another'
      place.notifications.push(`${name}: NOTIFY "${channel}" with payload "${payload}" from ${sender}`)
    })
    places.push(place)
    permutation.add(place)
  }
  // Wait until every node has applied the set-up. Otherwise it could arrive during an open transaction, which the
  // spec does not intend.
  for (const control of controls.values())
    for (const sql of ["set allwrite.consistency = 'cluster'", 'select 1', 'reset allwrite.consistency'])
      await control.query(sql)
  for (const [index, { setUp }] of spec.sessions.entries()) {
    const client = places[index]?.client
    if (setUp !== undefined && client) permutation.lines.push(...(await ask(client, setUp)))
  }
  await permutation.run(turns)
  for (const [index, { tearDown }] of spec.sessions.entries()) {
    const client = places[index]?.client
    if (!client) continue
    if (tearDown !== undefined) permutation.lines.push(...(await ask(client, tearDown)))
    client.removeAllListeners('notice').removeAllListeners('notification')
    await ask(client, 'rollback')
  }
  permutation.lines.push(...(await contentOf()))
  if (spec.tearDown !== undefined) permutation.lines.push(...(await ask(main, spec.tearDown)))
  return permutation.lines
}

const nothing: ContentOf = () => Promise.resolve([])

/** Runs a spec and returns the output of each permutation: a title with the step names, followed by its lines. */
export const runSpec = async (spec: Spec, urlOf: UrlOf, contentOf: ContentOf = nothing): Promise<string[][]> => {
  const printed: string[][] = []
  await using connections = new Connections()
  const open = (node: number, session?: string): Promise<Client> => connections.get(urlOf(node), session)
  for (const turns of spec.permutations) {
    const title = `starting permutation: ${turns.map(({ step }) => step.name).join(' ')}`
    printed.push([title, ...(await runPermutation(spec, turns, open, contentOf))])
  }
  return printed
}
