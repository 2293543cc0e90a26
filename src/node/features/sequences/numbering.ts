/**
 * Where sequences are drawn from by one node at a time, the numbers go on without a gap (ADR 51): before a statement draws here, the node that has drawn
 * last is asked for what is left of its range.
 *
 * Contract
 * 1. Only a hint: what draws without asking, or in spite of it, has the node's own share. No number depends on an answer that comes late, or never.
 * 2. A range is given away by who has closed it (numbering.sql), once: in the answer to one question. It is taken by who still waits for
 *    that answer. One that nobody takes is a gap.
 * 3. Whoever takes a range over has applied what was committed before it was given up.
 * 4. Where sessions of two nodes draw at the same time, or the numbering changes hands too often, each has ranges of its own from then on, and nobody asks.
 *    So has a node that could not take what it was given: else nodes that are late would lose range after range, until the sequence has none.
 * 5. Nobody waits longer than {@link answerMsMax} for a node that is silent.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as delay } from 'node:timers/promises'
import type { Position } from '../../../core/ids.ts'
import type { InternalTransactions } from '../../database/internal-transaction.ts'
import type { KeyChanges } from '../../order/key-changes.ts'
import type { Query } from '../../recovery/progress.ts'
import type { SessionNumbering } from '../../session/session-options.ts'
import { drawnNames } from './drawing.ts'

/** What nodes ask each other (numbering.sql). */
export const numberingTable = 'allwrite.numbering'
export const sequenceTable = 'allwrite.sequence'

/**
 * How long a question that is in the journal waits for its answer, ms: at least, at most, and in between this many times as long as it took to get there. An
 * answer takes three or four times as long, on a busy machine too.
 */
const answerMsMin = 200
const answerMsMax = 1_500
const answerPatience = 20
/** What a session waits for, whatever holds the question up, ms. */
const waitMsMax = 3_000
/** Who has just answered its client may still hold its locks: looked at again after this, ms. */
const busyMs = 4
const looksMax = 2
/** Handed over more often than this in so short a time, ms, a sequence is drawn from by several nodes. */
const handoversMax = 12
const handoversMs = 1_000
/** Names that are remembered. */
const namesMax = 10_000

export interface Numbering extends Pick<SessionNumbering, 'wants' | 'bring'> {
  /** Takes it over from the node that has it, with all patience: for who fails without it. @param name as allwrite.range has it */
  take(name: string): Promise<void>
  close(): void
}

export interface NumberingOptions {
  readonly node: number
  /** On a connection that waits for nothing long. */
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  /** Of {@link numberingTable}. */
  readonly changes: KeyChanges
  /** Of {@link sequenceTable}: what is known of names is old behind one. */
  readonly sequences: Pick<KeyChanges, 'at'>
  readonly applied: () => Position
  readonly whenApplied: (position: Position) => Promise<void>
  /** Monotonic, ms. */
  readonly now: () => number
  readonly onError: (error: unknown) => void
}

/** As allwrite.give_range() tells it. */
type Range = readonly [epoch: string, stands: string, called: string, last: string]

/** What became of a sequence that was asked for. */
interface Given {
  readonly runs: 'here' | 'everywhere'
  /** Absent: nothing is left of it. */
  readonly range?: Range
  /** Of the range: whatever other nodes may still draw comes behind it. Absent: that is not known. */
  readonly leads?: true
}

interface Question {
  readonly id: string
  readonly sequences: readonly string[]
}

interface Answer {
  readonly id: string
  readonly given: Readonly<Record<string, Given>>
}

interface Asked {
  readonly question: Question
  readonly given: Map<string, Given>
  readonly answered: () => void
}

const writeQuestion = `INSERT INTO ${numberingTable} AS n (node, question) VALUES ($1, $2) ON CONFLICT (node) DO UPDATE SET question = excluded.question`
const writeAnswer = `INSERT INTO ${numberingTable} AS n (node, answers) VALUES ($1, jsonb_build_object($2::text, $3::jsonb))
  ON CONFLICT (node) DO UPDATE SET answers = n.answers || excluded.answers`
const giveRange =
  'SELECT runs, epoch::text, stands::text, called::text, last::text, leads::text FROM allwrite.give_range($1)'
/** Not where the numbering has started over since, or is about to. */
const keepApart = `UPDATE allwrite.range SET runs = 'everywhere' WHERE sequence = (
  SELECT g.sequence FROM allwrite.range g JOIN ${sequenceTable} q USING (name) WHERE name = $1 AND q.epoch = $2 FOR UPDATE OF g SKIP LOCKED)`
const readOthers = `SELECT node::text, question::text, (answers -> $1::text)::text AS answer FROM ${numberingTable} WHERE node <> $1::int`

export const createNumbering = (options: NumberingOptions): Numbering => {
  const { node, query, internal, changes, sequences } = options
  /** Names behind which nothing runs elsewhere, as of a change of sequences. */
  const clear = new Set<string>()
  let clearAt = sequences.at
  /** Sequences that were asked for and are not here yet. */
  const coming = new Map<string, Promise<void>>()
  /** Those of them that somebody can't do without. */
  const needed = new Set<string>()
  let waiting: Set<string> | undefined
  let asking: Promise<void> = Promise.resolve()
  let asked: Asked | undefined
  /** The newest question of each node that was seen. */
  const seen = new Map<string, string>()
  /** The same of their answers. */
  const heard = new Map<string, string>()
  const handovers = new Map<string, number[]>()
  /** How often something was given away. */
  let gifts = 0
  let looking = false
  let again = false
  let closed = false

  const onError = (error: unknown): void => {
    if (!closed) options.onError(error)
  }

  const isClear = (name: string): boolean => {
    if (clearAt !== sequences.at || clear.size > namesMax) {
      clear.clear()
      clearAt = sequences.at
    }
    return clear.has(name)
  }

  // --- asking ---

  const notTaken = (name: string, [epoch]: Range): Promise<unknown> => query(keepApart, [name, epoch])

  const takeOver = async (name: string, given: Given | undefined): Promise<void> => {
    if (given?.range !== undefined) {
      const values = [name, ...given.range, given.leads === true]
      const [row] = await query('SELECT allwrite.take_range($1, $2, $3, $4, $5, $6)::text AS taken', values)
      if (row?.['taken'] === 'true') return
      await notTaken(name, given.range)
    }
    // From the node's own share, then. Where nobody has answered, others find the numbering here.
    await query(`UPDATE allwrite.range SET runs = $2 WHERE name = $1 AND runs = 'elsewhere'`, [
      name,
      given?.runs ?? 'here',
    ])
  }

  const ask = async (names: readonly string[]): Promise<void> => {
    const question: Question = { id: randomUUID(), sequences: names }
    const given = new Map<string, Given>()
    const complete = new Promise<void>((answered) => {
      asked = { question, given, answered }
    })
    try {
      const start = options.now()
      await internal.run(writeQuestion, [node, JSON.stringify(question)])
      const least = names.some((name) => needed.has(name)) ? answerMsMax : answerMsMin
      const patience = Math.min(answerMsMax, Math.max(least, answerPatience * (options.now() - start)))
      const late = new AbortController()
      await Promise.race([complete, delay(patience, undefined, { signal: late.signal })]).finally(() => late.abort())
    } finally {
      asked = undefined
    }
    for (const name of names) await takeOver(name, given.get(name))
  }

  /** What is wanted while a question is open comes with the next one. */
  const comes = (name: string): Promise<void> => {
    const known = coming.get(name)
    if (known !== undefined) return known
    if (waiting === undefined) {
      const names = (waiting = new Set())
      asking = asking.then(async () => {
        waiting = undefined
        try {
          if (!closed) await ask([...names])
        } catch (error) {
          onError(error)
        } finally {
          for (const one of names) coming.delete(one)
        }
      })
    }
    waiting.add(name)
    coming.set(name, asking)
    return asking
  }

  const bringNames = async (names: readonly string[]): Promise<void> => {
    const { at } = sequences
    const before = gifts
    const isNew = options.applied() >= at
    const rows = await query('SELECT name FROM allwrite.numbered_elsewhere($1) AS name', [names], 'numbered_elsewhere')
    await Promise.all(rows.map((row) => comes(row['name'] ?? '')))
    if (isNew && at === sequences.at && before === gifts) for (const name of names) if (!isClear(name)) clear.add(name)
  }

  // --- answering ---

  const changesHandsOften = (name: string): boolean => {
    const now = options.now()
    const times = (handovers.get(name) ?? []).filter((time) => now - time < handoversMs)
    times.push(now)
    handovers.set(name, times)
    if (handovers.size > namesMax) handovers.clear()
    return times.length > handoversMax
  }

  const give = async (name: string): Promise<Given | undefined> => {
    const often = changesHandsOften(name)
    for (let looks = 0; looks < looksMax && !often; looks++) {
      if (looks > 0) await delay(busyMs)
      const [row] = await query(giveRange, [name])
      const { runs, epoch, stands, called, last, leads } = row ?? {}
      if (runs === 'elsewhere') return undefined
      if (runs === 'everywhere') return { runs }
      if (runs !== 'here') continue
      gifts += 1
      clear.clear()
      if (epoch == null || stands == null || called == null || last == null) return { runs }
      return { runs, range: [epoch, stands, called, last], ...(leads === 'true' ? { leads: true } : {}) }
    }
    await query(`UPDATE allwrite.range SET runs = 'everywhere' WHERE name = $1 AND runs = 'here'`, [name])
    return { runs: 'everywhere' }
  }

  const answer = async (asker: string, { id, sequences: names }: Question): Promise<void> => {
    const given: Record<string, Given> = {}
    for (const name of names) {
      const one = await give(name)
      if (one !== undefined) given[name] = one
    }
    if (Object.keys(given).length === 0) return
    await internal.run(writeAnswer, [node, asker, JSON.stringify({ id, given } satisfies Answer)])
  }

  const hear = async (other: string, { id, given }: Answer): Promise<void> => {
    if (heard.get(other) === id) return
    heard.set(other, id)
    if (id !== asked?.question.id) {
      for (const [name, { range }] of Object.entries(given)) if (range !== undefined) await notTaken(name, range)
      return
    }
    for (const [name, one] of Object.entries(given)) if (!asked.given.has(name)) asked.given.set(name, one)
    if (asked.given.size === asked.question.sequences.length) asked.answered()
  }

  /** What was asked before this agent came has its answer, or does not wait any more. */
  const before = query(readOthers, [node]).then((rows) => {
    for (const row of rows) {
      if (row['question'] != null) seen.set(row['node'] ?? '', (JSON.parse(row['question']) as Question).id)
      if (row['answer'] != null) heard.set(row['node'] ?? '', (JSON.parse(row['answer']) as Answer).id)
    }
  })

  const look = async (): Promise<void> => {
    await before
    await options.whenApplied(changes.at)
    for (const row of await query(readOthers, [node])) {
      const [other, text] = [row['node'] ?? '', row['question']]
      if (row['answer'] != null) hear(other, JSON.parse(row['answer']) as Answer).catch(onError)
      if (text == null) continue
      const question = JSON.parse(text) as Question
      if (seen.get(other) === question.id) continue
      seen.set(other, question.id)
      // Answers to this node's own question are heard meanwhile.
      answer(other, question).catch(onError)
    }
  }

  const lookAll = async (): Promise<void> => {
    while (again && !closed) {
      again = false
      await look()
    }
  }

  const kick = (): void => {
    again = true
    if (looking) return
    looking = true
    void lookAll()
      .catch(onError)
      .finally(() => {
        looking = false
        if (again && !closed) kick()
      })
  }
  changes.onChange(kick)
  before.catch(options.onError)

  return {
    take(name) {
      needed.add(name)
      return comes(name).finally(() => needed.delete(name))
    },
    wants: (statement) => drawnNames(statement).some((name) => !isClear(name)),
    async bring(statements) {
      const names = statements.flatMap(drawnNames).filter((name) => !isClear(name))
      if (names.length === 0 || closed) return
      const enough = new AbortController()
      const brought = bringNames([...new Set(names)]).catch(onError)
      await Promise.race([brought, delay(waitMsMax, undefined, { signal: enough.signal })]).finally(() =>
        enough.abort(),
      )
    },
    close() {
      closed = true
    },
  }
}
