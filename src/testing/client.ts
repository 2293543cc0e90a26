/** Opens a connection, passes it to `use`, and closes it afterwards. */
import { Client } from 'pg'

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
