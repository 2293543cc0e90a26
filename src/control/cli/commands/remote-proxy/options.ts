/**
 * Reads the options of `allwrite proxy --peers`.
 *
 * @module
 */
import { resolve } from 'node:path'
import { AllwriteError } from '../../../../core/errors.ts'
import { rereading } from '../../../../core/secrets.ts'
import type { EndpointSpec } from '../../../../proxy/index.ts'
import { endpointsOf, poolOf } from '../../endpoint-options.ts'
import { readOptionFile, readSecretFile } from '../../../config/option-files.ts'
import { defaults, endpointPorts, listenHost, machinePorts, requireTlsPair } from '../../../config/options.ts'
import { threadsFor } from '../../../config/threads.ts'
import type { Fields } from '../../../json.ts'
import { resolveListen } from '../../../members/address.ts'
import { parsePeers } from '../../../peers/declaration.ts'
import { parseToken, tokenOfPeerSecret, type ProxyToken } from '../../../remote-proxy/token.ts'
import type { RemoteProxyOptions } from '../../../remote-proxy/host/remote-proxy.ts'

export interface CommandOptions extends Omit<RemoteProxyOptions, 'dir' | 'log' | 'onReady' | 'release'> {
  readonly httpPort: number
  readonly drainDelayMs: number
  readonly drainTimeoutMs: number
}

const textOf = (value: unknown): string | undefined => (typeof value === 'string' && value !== '' ? value : undefined)
const numberOf = (value: unknown): number | undefined => (typeof value === 'number' ? value : undefined)

function readToken(fields: Fields): ProxyToken {
  const given = ['token', 'tokenFile', 'secretFile'].map((name) => textOf(fields[name]))
  if (given.filter(Boolean).length !== 1)
    throw new AllwriteError('configuration', 'specify exactly one of --token, --token-file and --secret-file', {
      hint: 'Create a token with "allwrite token --proxy NAME" on a machine of the cluster.',
    })
  const [token = '', tokenFile, secretFile] = given
  if (secretFile !== undefined) return tokenOfPeerSecret(readSecretFile(secretFile))
  return parseToken(tokenFile === undefined ? token : readSecretFile(tokenFile))
}

function readPeerList(fields: Fields): string {
  const [list, file] = [textOf(fields['peers']), textOf(fields['peersFile'])]
  if ((list === undefined) !== (file === undefined)) return list ?? readOptionFile(file ?? '')
  throw new AllwriteError('configuration', 'specify exactly one of --peers and --peers-file')
}

/** @throws AllwriteError configuration */
export function readCommandOptions(fields: Fields): CommandOptions {
  const number = (name: string) => numberOf(fields[name])
  const basePort = number('basePort') ?? defaults.basePort
  const ports = endpointPorts(basePort)
  const endpoints: readonly EndpointSpec[] = [
    { name: 'cluster', kind: 'cluster', port: number('port') ?? ports.cluster },
    { name: 'reader', kind: 'reader', port: number('readerPort') ?? ports.reader },
    { name: 'pinned', kind: 'pinned', port: number('pinnedPort') ?? ports.proxy },
    ...endpointsOf(fields['endpoint']),
  ]
  const pool = poolOf(fields['pool'])
  if (pool === undefined || endpoints.some(({ kind }) => kind === 'any'))
    throw new AllwriteError('configuration', 'a remote proxy supports neither --no-pool nor endpoints of type "any"', {
      detail: 'Without pooling, nodes do not see the address of the client, so pg_hba.conf would treat it as local.',
    })
  const [tlsCert = null, tlsKey = null] = [textOf(fields['tlsCert']), textOf(fields['tlsKey'])]
  requireTlsPair({ tlsCert, tlsKey })
  const [lagMax, staleMsMax] = [number('readerLag'), number('readerStale')]
  return {
    peers: rereading(() => parsePeers(readPeerList(fields), machinePorts(basePort).port)),
    token: rereading(() => readToken(fields)),
    proxy: {
      host: resolveListen(textOf(fields['listen']) ?? listenHost),
      endpoints,
      threads: number('threads') ?? threadsFor(0),
      ...(lagMax !== undefined && { lagMax }),
      ...(staleMsMax !== undefined && { staleMsMax }),
    },
    pool,
    tls: tlsCert === null || tlsKey === null ? undefined : { certFile: resolve(tlsCert), keyFile: resolve(tlsKey) },
    zone: textOf(fields['zone']),
    region: textOf(fields['region']),
    httpPort: number('httpPort') ?? ports.http,
    drainDelayMs: number('drainDelay') ?? 0,
    drainTimeoutMs: number('drainTimeout') ?? 30_000,
  }
}
