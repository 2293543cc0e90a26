/**
 * The state of a simulated driver: its statement cache, savepoints and portals. Like a real driver, it chooses its next
 * messages from PostgreSQL's responses to the previous ones.
 *
 * @module
 */
import type { Random } from '../../core/testing/random.ts'
import type { Responses } from './client.ts'
import { inline, type Message, type Step } from './script.ts'
import { respell, returnsGeneratedValues, statements, type Statement } from './statements.ts'

/** Yields steps, and receives the responses to each. */
export type Dialogue<Result = void> = Generator<Step, Result, Responses>

export class Driver {
  readonly random: Random
  readonly session: number
  readonly features: ReadonlySet<string>
  status = 'I'
  /** The prepared statements, by name. */
  readonly prepared = new Map<string, Statement>()
  /** The suspended portals. */
  readonly portals = new Set<string>()
  readonly #lock: number
  readonly #setsIsolation: boolean
  #savepoints: string[] = []
  /** Whether a transaction block will be open after the statements that have been chosen so far. */
  #isInBlock = false
  #nameCount = 0

  constructor(random: Random, session: number, features: ReadonlySet<string>) {
    this.random = random
    this.session = session
    this.features = features
    this.#setsIsolation =
      !(features.has('notify') || features.has('concurrently')) ||
      ['mode', 'set-config-mode', 'serializable'].some((name) => features.has(name))
    this.#lock = 1 + random.int(1_000_000)
  }

  readonly pick = <T>(...items: T[]): T => this.random.pick(items)

  /** Returns two to four values. */
  several<T>(make: () => T): T[] {
    return Array.from({ length: 2 + this.random.int(3) }, make)
  }

  /** Returns an unused name for a statement or portal. Two names may differ only in a non-ASCII letter. */
  newName(): string {
    const count = this.#nameCount++
    return this.features.has('non-ascii-names') ? `s${count >> 1}${'éè'.charAt(count % 2)}` : `s${count}`
  }

  text(): string {
    return `x${this.random.int(9)}${this.features.has('non-ascii') ? this.pick('é', 'èé') : ''}`
  }

  spell(sql: string): string {
    return this.features.has('spelling') && this.random.chance(0.6) ? respell(this.random, sql) : sql
  }

  readonly #sqlName = (stem: string): string => {
    const suffix = this.features.has('non-ascii-names') ? 'é' : ''
    if (this.features.has('quoted-names')) return `"${stem}${suffix}""; commit --"`
    return this.features.has('spelling') ? this.pick(stem.toUpperCase() + suffix, `"${stem}${suffix}"`) : stem + suffix
  }

  begin(): string {
    this.#isInBlock = true
    // If two sessions were SERIALIZABLE, their failures would depend on each server's plans and page layout.
    const level = this.session === 1 && this.features.has('serializable') ? 'serializable' : 'repeatable read'
    const mode = this.pick(
      '',
      '',
      '',
      ' read only',
      ' read write',
      this.#setsIsolation ? ` isolation level ${level}` : '',
    )
    return this.pick('begin', 'begin', 'start transaction') + mode
  }

  #control(): string {
    const { random, features, pick } = this
    if (random.chance(this.#isInBlock ? 0.04 : 0.93)) return this.begin()
    if (features.has('savepoint') && random.chance(0.6)) {
      const verb = this.status === 'E' || random.chance(0.5) ? pick('rollback to', 'rollback work to') : 'release'
      if (this.#savepoints.length > 0 && random.chance(0.6))
        return `${verb} ${pick('', 'savepoint ')}${pick(...this.#savepoints)}`
      this.#savepoints.push(this.#sqlName(`p${this.#savepoints.length}`))
      return `savepoint ${this.#savepoints.at(-1)}`
    }
    const chain = features.has('chain') ? pick('', ' and no chain', ' and chain') : ''
    this.#isInBlock = chain === ' and chain'
    this.#savepoints = []
    return pick('commit', 'commit', 'commit', 'commit work', 'end', 'rollback', 'abort') + chain
  }

  /** Returns a statement other than transaction control. */
  work(): Statement {
    const { pick, session, features } = this
    const key = (features.has('shared-rows') ? 1 : session) * 100 + pick(1, 2, 3, 4)
    const [, choices] = pick(...Object.entries(statements).filter(([feature]) => features.has(feature)))
    const context = { pick, session, key, lock: this.#lock, text: this.text(), name: this.#sqlName }
    const choice = pick(...choices({ ...context, setsIsolation: this.#setsIsolation }))
    const [sql, ...values]: Statement = typeof choice === 'string' ? [choice] : choice
    return [this.spell(sql), ...values]
  }

  statement(): Statement {
    return this.random.chance(this.status === 'E' ? 0.75 : 0.25) ? [this.spell(this.#control())] : this.work()
  }

  /** Returns a statement for a simple query. */
  sql(): string {
    const [sql, ...values] = this.statement()
    return inline(sql, values)
  }

  /** Returns the messages that prepare a statement if necessary, and bind it. */
  bind(statement: Statement, portal = ''): Message[] {
    const [sql, ...values] = statement
    const isBinary = this.random.chance(0.1) && !returnsGeneratedValues(sql)
    const bind = (name: string): Message =>
      isBinary ? ['B', portal, name, values, 'binary'] : ['B', portal, name, values]
    if (!this.features.has('named') || this.random.chance(0.2)) return [['P', '', sql], bind('')]
    const cached = [...this.prepared].find(([, [other]]) => other === sql)
    if (cached !== undefined) return [bind(cached[0])]
    const name = this.newName()
    this.prepared.set(name, statement)
    return [['P', name, sql], ...this.pick<Message[]>([], [], [['D', 'S', name]]), bind(name)]
  }

  /** Returns the messages that execute a statement. */
  call(statement = this.statement()): Message[] {
    const describe: Message[] = this.random.chance(0.8) ? [['D', 'P', '']] : []
    return [...this.bind(statement), ...describe, ['E', '', 0]]
  }

  /** Sends a step, and returns its events. */
  *send(messages: readonly Message[], more: Partial<Step> = {}): Dialogue<readonly string[]> {
    const responses = yield { session: this.session, messages, ...more }
    for (const [at, message] of messages.entries())
      if (message[0] === 'P' && responses[at]?.includes('1') !== true) this.prepared.delete(message[1])
    const events = responses.flat()
    if (events.some((event) => /^(C DISCARD ALL|C DEALLOCATE ALL|E 26000|E 0A000)/.test(event))) this.prepared.clear()
    const ready = events.findLast((event) => event.startsWith('Z '))
    if (ready === undefined) return events
    this.status = ready.charAt(2)
    this.#isInBlock = this.status !== 'I'
    if (!this.#isInBlock) {
      this.portals.clear()
      this.#savepoints = []
    }
    return events
  }
}
