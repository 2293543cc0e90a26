/**
 * Helpers that connect tests to the nodes and the supervisor of a running cluster.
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
  /** The number of journal entries that the node has yet to apply. */
  readonly lag: number
  readonly agentPid: number | null
  readonly postgresPid: number | null
  /** The machine's name (`m1`, …), in a multi-machine cluster. */
  readonly machine?: string
  /** The reason for the state, if there is one. */
  readonly note?: string
}

/** Returns a client connected to the URL, or to `database` on the same server if given. The caller must close it. */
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
 * Like {@link connectTo}, for a node port. The session does not wait for other nodes' commits, so that a test can observe a node that
 * lags, and can run statements while the journal is stopped.
 */
export const connectEventual = (connectionString: string, database?: string): Promise<Client> => {
  const url = new URL(connectionString)
  url.searchParams.set('options', `-c allwrite.consistency=eventual ${url.searchParams.get('options') ?? ''}`.trim())
  return connectTo(url.href, database)
}

/**
 * Returns the node status that the supervisor reports. Each request uses a new connection, so that none is left over
 * from a killed supervisor.
 *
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

/**
 * Sends a CancelRequest for the client, to its own server by default. Resolves when the server has closed the
 * connection.
 */
export const cancel = async (client: Client, { host, port }: Pick<Client, 'host' | 'port'> = client): Promise<void> => {
  const request = Buffer.alloc(16)
  const words = [16, 80_877_102, Reflect.get(client, 'processID'), Reflect.get(client, 'secretKey')]
  for (const [i, word] of words.entries()) request.writeInt32BE(Number(word), i * 4)
  const socket = connect({ host, port })
  socket.write(request)
  socket.resume()
  await once(socket, 'close')
}
