/**
 * A write load that records every acknowledgement, as the ground truth for tests with faults.
 *
 * @module
 */
import { Client } from 'pg'
import { fieldsOf } from './errors.ts'
import { setTimeout as delay } from 'node:timers/promises'

/** The load's table. `id` encodes the writer and a sequence number, so a lost row can be traced to its origin. */
export const loadTable =
  'create table load (id text primary key, node int not null, at timestamptz not null default now())'

export interface Acknowledged {
  readonly id: string
  /** The node that acknowledged the row, starting at 1. */
  readonly node: number
  /** performance.now() at the acknowledgement, ms. */
  readonly at: number
}

export interface Load {
  /** The URLs that the load writes to. `node` in {@link Acknowledged} is a 1-based index into them. */
  readonly urls: readonly string[]
  readonly acknowledged: readonly Acknowledged[]
  /** Error counts by SQLSTATE or message. A lost connection means an unknown outcome, not a failed write. */
  readonly errors: ReadonlyMap<string, number>
  /** Stops the writers after their current statement. */
  stop(): Promise<void>
}

/**
 * The pause before a writer reconnects, ms. It is short, so that a measured gap reflects the cluster and not the load.
 */
const reconnectMs = 20

/** Counts the loads in this test file. They share one table, so each needs its own id prefix. */
let loads = 0

/** The timeout of a writer's first login, ms. The login can be slow on a busy machine, or wait for a failover. */
const firstLoginMsMax = 30_000

/** The timeout of a later login, ms. It follows an error, so the node may be dead and must not hang the writer. */
const reconnectMsMax = 2_000

/**
 * Starts writers that insert one row per statement and reconnect after any error.
 *
 * @param urls one per node, in node order
 * @param writersPerNode the number of writers on each node
 * @param pauseMs the pause after each row
 */
export const startLoad = (urls: readonly string[], writersPerNode = 2, pauseMs = 0): Load => {
  const acknowledged: Acknowledged[] = []
  const errors = new Map<string, number>()
  const stopping = new AbortController()
  loads += 1
  const prefix = `${loads}`
  const count = (error: unknown): void => {
    const { code, message } = fieldsOf(error)
    // 08007 has several causes, which only the message distinguishes.
    const name = code === '' ? message : code === '08007' ? `${code} (${message})` : code
    errors.set(name, (errors.get(name) ?? 0) + 1)
  }
  const connect = async (url: string, timeoutMs: number): Promise<Client> => {
    const client = new Client({ connectionString: url, connectionTimeoutMillis: timeoutMs })
    client.on('error', () => undefined) // the failing query reports it
    await client.connect()
    return client
  }
  const write = async (url: string, node: number, writer: number): Promise<void> => {
    let client: Client | undefined
    for (let number = 0; !stopping.signal.aborted; number++) {
      const id = `${prefix}-${node}-${writer}-${number}`
      try {
        client ??= await connect(url, number === 0 ? firstLoginMsMax : reconnectMsMax)
        await client.query({ name: 'load', text: 'insert into load (id, node) values ($1, $2)', values: [id, node] })
        acknowledged.push({ id, node, at: performance.now() })
        if (pauseMs > 0) await delay(pauseMs)
      } catch (error) {
        count(error)
        await client?.end().catch(() => undefined)
        client = undefined
        await delay(reconnectMs)
      }
    }
    await client?.end().catch(() => undefined)
  }
  const writers = urls.flatMap((url, index) =>
    Array.from({ length: writersPerNode }, (_, writer) => write(url, index + 1, writer)),
  )
  return {
    urls,
    acknowledged,
    errors,
    stop: async () => {
      stopping.abort()
      await Promise.all(writers)
    },
  }
}

/** Returns the longest time between `from` and `to` in which one of the given nodes acknowledged nothing, ms. */
export const longestGap = (load: Load, nodes: readonly number[], from: number, to: number): number => {
  let longest = 0
  for (const node of nodes) {
    let last = from
    for (const ack of load.acknowledged) {
      if (ack.node !== node || ack.at < from || ack.at > to) continue
      longest = Math.max(longest, ack.at - last)
      last = ack.at
    }
    longest = Math.max(longest, to - last)
  }
  return longest
}

/** Returns the acknowledged rows that this node lacks. The result must be empty. */
export const lostRows = async (load: Load, client: Client): Promise<string[]> => {
  const { rows } = await client.query<{ id: string }>('select id from load')
  const present = new Set(rows.map(({ id }) => id))
  return load.acknowledged.filter(({ id }) => !present.has(id)).map(({ id }) => id)
}

/** Formats the errors for a test's output, most frequent first. */
export const describeErrors = (load: Load): string =>
  [...load.errors]
    .toSorted((a, b) => b[1] - a[1])
    .map(([name, times]) => `${name} ×${times}`)
    .join(', ') || 'none'
