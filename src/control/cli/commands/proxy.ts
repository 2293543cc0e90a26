/**
 * `allwrite proxy`: runs an additional proxy in the foreground, on a machine of the cluster or on any other host. Any number can run at once.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { Option, type Command } from 'commander'
import { parseDurationMs } from '../../../core/duration.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { fieldsOf } from '../../json.ts'
import {
  defaults,
  listenHost,
  parseBasePort,
  parseListen,
  parsePort,
  parseRegion,
  parseZone,
} from '../../config/options.ts'
import { pathsOf } from '../../data-dir/cluster-dir.ts'
import type { Programs } from '../../processes/programs.ts'
import { withConfigFile } from '../config-file.ts'
import { endpointOption, noPoolOption, poolOption, readerLagOption, readerStaleOption } from '../endpoint-options.ts'
import { checkedOption, dataOption, examples, threadsOption } from '../option.ts'

const remoteOptions = (): readonly Option[] => [
  new Option('--peers <host,…>', 'machines of the cluster, for a proxy on a host without its data directory').env(
    'ALLWRITE_PEERS',
  ),
  new Option('--peers-file <file>', 'file that contains that list').env('ALLWRITE_PEERS_FILE'),
  new Option('--token <token>', 'proxy token printed by "allwrite token --proxy NAME"').env('ALLWRITE_TOKEN'),
  new Option('--token-file <file>', 'file that contains the proxy token').env('ALLWRITE_TOKEN_FILE'),
  new Option('--secret-file <file>', 'file that contains the secret of the peers, instead of a token').env(
    'ALLWRITE_SECRET_FILE',
  ),
  checkedOption(
    '--listen <address>',
    `with --peers: address on which the proxy listens (default: ${listenHost})`,
    'ALLWRITE_LISTEN',
    parseListen,
  ),
  checkedOption(
    '--base-port <port>',
    `with --peers: first of the cluster, reader, pinned and HTTP ports (default: ${defaults.basePort})`,
    'ALLWRITE_BASE_PORT',
    parseBasePort,
  ),
  checkedOption('--zone <name>', 'with --peers: zone whose nodes the proxy prefers', 'ALLWRITE_ZONE', parseZone),
  checkedOption(
    '--region <name>',
    'with --peers: region whose nodes the proxy uses (default: the primary region)',
    'ALLWRITE_REGION',
    parseRegion,
  ),
  checkedOption(
    '--drain-delay <time>',
    'with --peers: how long a stopping proxy keeps accepting clients (default: 0s)',
    'ALLWRITE_DRAIN_DELAY',
    parseDurationMs,
  ),
  checkedOption(
    '--drain-timeout <time>',
    'with --peers: how long it then waits for open transactions (default: 30s)',
    'ALLWRITE_DRAIN_TIMEOUT',
    parseDurationMs,
  ),
]

/**
 * A machine's environment may have the peer list for `allwrite up`. There, a command that names its own ports still means a local proxy.
 * @throws AllwriteError configuration
 */
function isRemote(command: Command): boolean {
  const has = (name: string): boolean => command.getOptionValue(name) !== undefined
  const isExplicit = (name: string): boolean => has(name) && command.getOptionValueSource(name) !== 'env'
  const explicit = remoteOptions().find((option) => isExplicit(option.attributeName()))
  if (has('peers') || has('peersFile'))
    return (
      explicit !== undefined ||
      !['api', 'port', 'readerPort', 'pinnedPort', 'endpoint'].some(has) ||
      !(has('api') || existsSync(pathsOf(String(command.getOptionValue('data'))).secret))
    )
  if (explicit === undefined) return false
  throw new AllwriteError('configuration', `--${explicit.name()} requires --peers or --peers-file`)
}

export function addProxy(program: Command, programs: Programs): void {
  const port = (flags: string, what: string, env: string) => checkedOption(flags, what, env, parsePort)
  const command = program.command('proxy').description('run an additional proxy on any host, until stopped with Ctrl-C')
  for (const option of remoteOptions()) command.addOption(option)
  withConfigFile(command, 'ALLWRITE_PROXY_CONFIG')
    .addOption(dataOption())
    .addOption(
      new Option('--api <url>', "URL of the cluster's HTTP API (default: the API of the cluster in --data)").env(
        'ALLWRITE_API',
      ),
    )
    .addOption(port('--port <port>', 'port of the cluster endpoint', 'ALLWRITE_PROXY_PORT'))
    .addOption(port('--reader-port <port>', 'port of the reader endpoint', 'ALLWRITE_PROXY_READER_PORT'))
    .addOption(
      port('--pinned-port <port>', 'port of the single-writer (pinned) endpoint', 'ALLWRITE_PROXY_PINNED_PORT'),
    )
    .addOption(
      port(
        '--http-port <port>',
        'HTTP port on which this proxy serves its metrics and health checks',
        'ALLWRITE_PROXY_HTTP_PORT',
      ),
    )
    .addOption(threadsOption())
    .addOption(endpointOption())
    .addOption(readerLagOption())
    .addOption(readerStaleOption())
    .addOption(poolOption())
    .addOption(noPoolOption())
    .addOption(
      new Option(
        '--tls-cert <file>',
        'TLS server certificate for client connections to pooled endpoints, in PEM format',
      ).env('ALLWRITE_TLS_CERT'),
    )
    .addOption(
      new Option('--tls-key <file>', 'private key for the TLS server certificate, in PEM format').env(
        'ALLWRITE_TLS_KEY',
      ),
    )
    .addHelpText(
      'after',
      examples(
        'allwrite proxy --peers db1,db2,db3 --token-file /etc/allwrite/proxy-token',
        'allwrite proxy --port 25432 --reader-port 25433 --pinned-port 25434',
        'allwrite proxy --api http://127.0.0.1:15435 --endpoint reports=reader@25500:n2,n3 --http-port 25435',
      ),
    )
    .action(async (options: unknown) => {
      if (isRemote(command)) {
        const { runRemoteProxy } = await import('./remote-proxy/command.ts')
        return runRemoteProxy(fieldsOf(options), programs.release)
      }
      const { runProxy } = await import('../run-proxy.ts')
      await runProxy(fieldsOf(options))
    })
}
