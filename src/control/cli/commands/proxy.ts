/**
 * `allwrite proxy`: runs an additional proxy for a running cluster, in the foreground. Any number can run at once.
 *
 * @module
 */
import { Option, type Command } from 'commander'
import { fieldsOf } from '../../json.ts'
import { parsePort } from '../../config/options.ts'
import { endpointOption, noPoolOption, poolOption, readerLagOption, readerStaleOption } from '../endpoint-options.ts'
import { checkedOption, dataOption, examples, threadsOption } from '../option.ts'

export function addProxy(program: Command): void {
  const port = (flags: string, what: string, env: string) => checkedOption(flags, what, env, parsePort)
  program
    .command('proxy')
    .description('run an additional proxy for a running cluster, until stopped with Ctrl-C')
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
        'HTTP port on which this proxy serves /metrics and /health',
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
        'allwrite proxy --port 25432 --reader-port 25433 --pinned-port 25434',
        'allwrite proxy --api http://127.0.0.1:15435 --endpoint reports=reader@25500:n2,n3 --http-port 25435',
      ),
    )
    .action(async (options: unknown) => {
      const { runProxy } = await import('../run-proxy.ts')
      await runProxy(fieldsOf(options))
    })
}
