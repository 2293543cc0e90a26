/**
 * The errors with which an endpoint rejects clients.
 *
 * @module
 */

/** A FATAL ErrorResponse (PostgreSQL documentation, "Error and Notice Message Fields"). */
export function refusal(sqlState: string, message: string, hint: string): Buffer {
  const fields = `SFATAL\0VFATAL\0C${sqlState}\0M${message}\0H${hint}\0\0`
  const body = Buffer.from(fields)
  const head = Buffer.alloc(5)
  head.write('E', 'latin1')
  head.writeInt32BE(body.length + 4, 1)
  return Buffer.concat([head, body])
}

export const noServingNodeResponse = refusal(
  '57P03',
  'no node is serving',
  'Nodes may be starting or catching up. Try again, or check "allwrite status".',
)

export const noMembersResponse = refusal(
  '57P03',
  'this endpoint has no nodes',
  'Its members have been removed, or it excludes all nodes. Change its members, or use another endpoint.',
)

export const noQuorumResponse = refusal(
  '57P03',
  'this machine cannot reach a majority of the cluster',
  'Connect to another machine. A connection string can list several hosts.',
)

export const regionCutOffResponse = refusal(
  '57P03',
  'this region cannot reach the primary region',
  'Connect to another region, or read through the reader endpoint. A connection string can list several hosts.',
)

export const readerStaleResponse = refusal(
  '57P03',
  'the data of the reader endpoint is older than its limit',
  'The region may be cut off or catching up. Try again, check "allwrite status", or increase --reader-stale.',
)

export const readerLagResponse = refusal(
  '57P03',
  'no node of the reader endpoint is within its lag bound',
  'Nodes may be catching up. Try again, check "allwrite status", or increase --reader-lag.',
)

export const noPinnedWriterResponse = refusal(
  '57P03',
  'no node is the pinned writer',
  'No serving node can become the writer. Try again, or check "allwrite status".',
)

export const tooManyClientsResponse = refusal(
  '53300',
  'sorry, too many clients at this endpoint',
  'Close idle connections, or connect to the nodes directly.',
)
