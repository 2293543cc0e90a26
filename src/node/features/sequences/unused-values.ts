/**
 * Takes unused values back from other nodes once a sequence has none left to lease (ADR 67).
 *
 * Contract
 * 1. A node removes values from its own ranges before it returns them (spare-ranges.sql), and a response is delivered at
 *    most once (mailbox.ts). No value is therefore allocated twice. The values of a node that does not respond stay there.
 * 2. Values may be on their way between two other nodes while both respond that they have none. A sequence thus counts as
 *    used up only after two consecutive rounds without values, between which no node has handed over any.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { Channel, openMailbox, type MailboxOptions } from './mailbox.ts'

/** How long a node may take to respond, in ms. It may first have to open its connections to the database. */
const responseMsMax = 5_000
/** The same limit for a node that has missed a request and has not responded since. */
const unresponsiveMsMax = 250
/** The maximum number of rounds while values keep moving between other nodes. */
const roundsMax = 32

export interface UnusedValuesOptions extends MailboxOptions {
  readonly others: () => readonly number[]
  /** Resolves when the values that have arrived at this node by other means are in its ranges. */
  readonly settled: () => Promise<void>
  /** Resolves to true if setval() is setting the sequence. */
  readonly isBeingSet: (name: string) => Promise<boolean>
}

export interface UnusedValues {
  /** Adds other nodes' unused values to this node's spare ranges. Resolves to false if no responding node has any. */
  reclaim(name: string): Promise<boolean>
  /** Records that this node has handed over values of the sequence by other means. */
  countHandover(name: string): void
  close(): void
}

interface Request {
  readonly name: string
}

interface Response extends Request {
  readonly ranges: readonly (readonly [epoch: string, first: string, last: string])[]
  /** Changes whenever the node has handed over values of the sequence, or could not check for any. */
  readonly handovers: number
}

interface Round {
  readonly responses: Map<number, Response>
  readonly onResponse: () => void
}

const returnValues = 'SELECT epoch::text, first::text, last::text FROM allwrite.return_values($1)'
/** The maximum number of sequences whose handovers are counted separately. */
const countedMax = 10_000

export const createUnusedValues = (options: UnusedValuesOptions): UnusedValues => {
  const { query } = options
  const unresponsive = new Set<number>()
  const handovers = new Map<string, number>()
  let round: Round | undefined
  let reclaiming: Promise<unknown> = Promise.resolve()

  const countHandover = (name: string): void => {
    if (handovers.size > countedMax) handovers.clear()
    handovers.set(name, (handovers.get(name) ?? 0) + 1)
  }

  const mailbox = openMailbox<Request, Response>(options, {
    channel: Channel.unusedValues,
    servesEarlier: true,
    async respond({ name }) {
      await options.settled()
      // The query fails if DDL has locked the sequence. The requester then asks again, as it does during a setval().
      const rows = (await options.isBeingSet(name))
        ? undefined
        : await query(returnValues, [name]).catch(() => undefined)
      if (rows?.length !== 0) countHandover(name)
      const ranges = (rows ?? []).map(({ epoch, first, last }) => [epoch ?? '', first ?? '', last ?? ''] as const)
      return { name, ranges, handovers: handovers.get(name) ?? 0 }
    },
    async receive(from, response, current) {
      const receiving = current ? round : undefined
      unresponsive.delete(from)
      for (const range of response.ranges)
        await query('SELECT allwrite.keep_range($1, $2, $3, $4)', [response.name, ...range])
      receiving?.responses.set(from, response)
      receiving?.onResponse()
    },
  })

  /** Asks all other nodes once, and returns their responses in the order of their numbers. */
  const ask = async (name: string): Promise<readonly (Response | undefined)[]> => {
    const others = options.others().toSorted((a, b) => a - b)
    const responses = new Map<number, Response>()
    const missing = (): number[] => others.filter((node) => !responses.has(node))
    const [all, responsive] = [new AbortController(), new AbortController()]
    const onResponse = (): void => {
      if (missing().length === 0) all.abort()
      if (missing().every((node) => unresponsive.has(node))) responsive.abort()
    }
    round = { responses, onResponse }
    try {
      await mailbox.send({ name })
      onResponse()
      await Promise.allSettled([
        delay(unresponsiveMsMax, undefined, { signal: all.signal }),
        delay(responseMsMax, undefined, { signal: responsive.signal }),
      ])
    } finally {
      round = undefined
    }
    for (const node of missing()) unresponsive.add(node)
    return others.map((node) => responses.get(node))
  }

  const reclaim = async (name: string): Promise<boolean> => {
    if (options.others().length === 0) return false
    try {
      let before: string | undefined
      for (let rounds = 0; rounds < roundsMax; rounds++) {
        const responses = await ask(name)
        if (responses.some((response) => response !== undefined && response.ranges.length > 0)) return true
        const counts = responses.map((response) => response?.handovers).join()
        if (counts === before) return false
        before = counts
      }
      return false
    } finally {
      mailbox.withdraw().catch(options.onError)
    }
  }

  return {
    reclaim(name) {
      const result = reclaiming.then(() => reclaim(name))
      reclaiming = result.catch(() => undefined)
      return result
    },
    countHandover,
    close: () => mailbox.close(),
  }
}
