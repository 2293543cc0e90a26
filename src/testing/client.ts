/** Helpers for `pg` clients. */
import { once } from 'node:events'
import { connect } from 'node:net'
import { Client } from 'pg'

/** Opens a connection, passes it to `use`, and closes it afterwards. */
export const withClient = async <T>(connectionString: string, use: (client: Client) => Promise<T>): Promise<T> => {
  const client = new Client({ connectionString })
  // If the connection is lost, the query reports that.
  client.on('error', () => undefined)
  await client.connect()
  try {
    return await use(client)
  } finally {
    await client.end()
  }
}

/** Sends the client's cancel request to the local port of `url`, which need not be the one that it is connected to. */
export async function sendCancel(url: string, client: Client, wrongBits = 0): Promise<void> {
  const request = Buffer.alloc(16)
  const fields = [16, 80_877_102, Reflect.get(client, 'processID'), Reflect.get(client, 'secretKey') ^ wrongBits]
  fields.forEach((field, at) => request.writeInt32BE(field, 4 * at))
  const socket = connect(Number(new URL(url).port), '127.0.0.1').resume()
  socket.write(request)
  await once(socket, 'close')
}
