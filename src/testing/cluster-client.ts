/**
 * How tests talk to a cluster that runs: to a node, and to the supervisor.
 *
 * @module
 */
import { once } from 'node:events'
import { connect } from 'node:net'
import { get } from 'node:http'
import { text } from 'node:stream/consumers'
import { Client } from 'pg'

export interface NodeStatus {
  readonly id: string
  readonly state: string
  readonly position: number
  /** Entries behind the journal. */
  readonly lag: number
  readonly agentPid: number | null
  readonly postgresPid: number | null
  /** `m1` …, where there are several. */
  readonly machine?: string
  /** Why it is as it is, where there is something to say. */
  readonly note?: string
}

/** A connected client of that URL, in another database if one is named; the caller ends it. */
export const connectTo = async (connectionString: string, database?: string): Promise<Client> => {
  const url = new URL(connectionString)
  if (database !== undefined) url.pathname = encodeURIComponent(database)
  const client = new Client({ connectionString: url.href })
  // A node that dies closes its clients' connections; the test sees that in its next query.
  client.on('error', () => undefined)
  await client.connect()
  return client
}

/**
 * What the supervisor says of its nodes.
 * A connection of its own for each question: none may outlive a supervisor that is killed.
 * @param api the HTTP API's URL
 */
export const readStatus = (api: string): Promise<readonly NodeStatus[]> =>
  new Promise((resolve, reject) => {
    const request = get(`${api}/status`, { agent: false, timeout: 60_000 }, (response) => {
      text(response)
        .then((body) => {
          const { nodes }: { readonly nodes: readonly NodeStatus[] } = JSON.parse(body)
          resolve(nodes)
        })
        .catch(reject)
    })
    request.once('timeout', () => request.destroy(new Error('the supervisor does not answer')))
    request.once('error', reject)
  })

/** Sends the client's CancelRequest, to its own server or to another one. Resolves when that has taken it. */
export const cancel = async (client: Client, { host, port }: Pick<Client, 'host' | 'port'> = client): Promise<void> => {
  const request = Buffer.alloc(16)
  const words = [16, 80_877_102, Reflect.get(client, 'processID'), Reflect.get(client, 'secretKey')]
  for (const [i, word] of words.entries()) request.writeInt32BE(Number(word), i * 4)
  const socket = connect({ host, port })
  socket.write(request)
  socket.resume()
  await once(socket, 'close')
}
