/**
 * The output of `allwrite up`: one JSON line per event on stdout (`--json`), or human-readable text on stderr.
 *
 * @module
 */
import { createColors } from 'picocolors'
import { consoleUrl, formatNodeState, type ClusterStatus, type NodeState, type NodeStatus } from './model/status.ts'
import { hidePassword } from './config/url-password.ts'

export { hidePassword }

export type SupervisorEvent =
  | { readonly event: 'progress'; readonly text: string; readonly node?: string }
  | ({ readonly event: 'ready' } & ReadyFields)
  | {
      readonly event: 'node'
      readonly id: string
      readonly state: NodeState
      readonly stopped?: true
      readonly note?: string
    }
  | { readonly event: 'stopped' }

type ReadyFields = Pick<ClusterStatus, 'dir' | 'cluster' | 'reader' | 'proxy' | 'http' | 'endpoints' | 'nodes'>

export type Reporter = (event: SupervisorEvent) => void

/** Writes one line per event. The output contains credentials, because it is meant for the parent program. */
export const jsonReporter =
  (write: (text: string) => void): Reporter =>
  (event) =>
    write(`${JSON.stringify(event)}\n`)

/** Returns true if the stream is a terminal and the user has not disabled colours (https://no-color.org). */
export const wantsColor = (stream: { readonly isTTY?: boolean }, env = process.env): boolean =>
  stream.isTTY === true && (env['NO_COLOR'] ?? '') === '' && env['TERM'] !== 'dumb'

export interface PrettyOptions {
  readonly color: boolean
  /** Whether to show passwords in URLs. They are shown on a terminal but not written to a log file. */
  readonly secrets: boolean
  /** True if the cluster has a certificate, so that the console uses HTTPS. */
  readonly tls?: boolean
  readonly startedAt: number
}

/** Returns a reporter that writes human-readable lines. */
export function prettyReporter(write: (text: string) => void, options: PrettyOptions): Reporter {
  const paint = createColors(options.color)
  const mark: Readonly<Record<NodeState, string>> = {
    serving: paint.green('●'),
    catching_up: paint.yellow('◐'),
    starting: paint.yellow('○'),
    joining: paint.yellow('◔'),
    stopping: paint.yellow('○'),
    silent: paint.red('◌'),
    isolated: paint.red('◌'),
    hung: paint.red('✗'),
    inconsistent: paint.red('✗'),
    down: paint.red('✗'),
  }
  /** The nodes that were asked to stop. It is no failure if they go down. */
  const stopping = new Set<string>()
  return (event) => {
    switch (event.event) {
      case 'progress':
        return write(`${paint.dim('·')} ${event.node ? `${event.node}: ` : ''}${event.text}\n`)
      case 'node': {
        const isStopped = (stopping.delete(event.id) && event.state === 'down') || event.stopped === true
        if (event.state === 'stopping') stopping.add(event.id)
        const [sign, state] = isStopped ? [mark.stopping, 'stopped'] : [mark[event.state], formatNodeState(event)]
        return write(`${sign} ${event.id} ${state}${event.note ? `: ${event.note}` : ''}\n`)
      }
      case 'stopped':
        return write(`${paint.dim('·')} stopped\n`)
      case 'ready':
        return write(card(event, paint, options))
    }
  }
}

/** Describes the state of a node that is not serving. The cluster can be up without it. */
const unready = (node: NodeStatus): string =>
  node.state === 'serving' ? '' : `  (${formatNodeState(node)}${node.note === undefined ? '' : `: ${node.note}`})`

function card(event: ReadyFields, paint: ReturnType<typeof createColors>, options: PrettyOptions): string {
  const show = (url: string) => (options.secrets ? url : hidePassword(url))
  const seconds = ((performance.now() - options.startedAt) / 1000).toFixed(1)
  const row = (name: string, value: string) => `  ${paint.bold(name.padEnd(9))}${value}`
  const count = event.nodes.length
  return [
    '',
    `  ${paint.bold(paint.green('Allwrite'))}  ${count} node${count === 1 ? '' : 's'}, each accepts reads and writes ${paint.dim(`(${seconds} s)`)}`,
    '',
    row('cluster', paint.cyan(show(event.cluster))),
    row('reader', show(event.reader)),
    row('pinned', show(event.proxy)),
    ...event.endpoints.map(({ name, url }) => row(name, show(url))),
    ...event.nodes.map((node) => row(node.id, `${show(node.url)}${unready(node)}`)),
    row(
      'console',
      `${paint.cyan(consoleUrl(event.http, options.tls === true))}  ${paint.dim('(login link: allwrite console)')}`,
    ),
    row('http', event.http),
    row('data', event.dir),
    '',
    `  ${paint.dim('Try')}      allwrite psql   ·   allwrite status   ·   allwrite kill ${event.nodes.at(-1)?.id ?? ''}`,
    `  ${paint.dim('Stop')}     Ctrl-C${options.secrets ? '' : `      ${paint.dim('(URLs with password: allwrite status --json)')}`}`,
    '',
    '',
  ].join('\n')
}
