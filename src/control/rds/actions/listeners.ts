/**
 * The ports of the endpoints and proxies that the RDS API creates.
 *
 * @module
 */
import { nodePort, nodesMax, portMax } from '../../config/options.ts'
import { portsApart, requireFreePorts } from '../../config/ports.ts'
import { RdsError } from '../protocol/errors.ts'
import type { RdsRequest } from '../request.ts'
import type { RdsState } from '../../model/rds-state.ts'

const listenersMax = 32

/**
 * Returns a function that picks an unused port offset from a draft. Offsets count down from the end of the cluster's
 * port range, because node ports count up.
 */
export async function findPortOffsets(
  request: RdsRequest,
  quotaError: 'DBClusterEndpointQuotaExceededFault' | 'DBProxyQuotaExceededFault',
): Promise<(draft: RdsState) => number> {
  const { host, basePort } = request
  if (host.options.pool === undefined)
    throw new RdsError('InvalidDBClusterStateFault', 'The cluster was started with --no-pool.')
  const lastNodeOffset = nodePort(0, Math.max(nodesMax, ...host.view().nodes.map(({ id }) => id)))
  const free: number[] = []
  for (let offset = portsApart - 1; offset >= portsApart - listenersMax && offset > lastNodeOffset; offset--)
    if (basePort + offset <= portMax)
      await requireFreePorts(host.options.listen, [basePort + offset]).then(
        () => free.push(offset),
        () => undefined,
      )
  return ({ endpoints, proxies }) => {
    const offset = free.find((one) => ![...endpoints, ...proxies].some(({ portOffset }) => portOffset === one))
    if (offset !== undefined) return offset
    throw new RdsError(quotaError, `No port is free. Endpoints and proxies share at most ${listenersMax} ports.`)
  }
}

/** Returns true if this machine's proxy has reported that it listens on the port. */
export const isListening = ({ host, basePort }: RdsRequest, name: string, portOffset: number): boolean =>
  host.proxyStatus()?.endpoints.some((one) => one.name === name && one.port === basePort + portOffset) === true
