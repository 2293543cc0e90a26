/**
 * Endpoint options, shared by all commands that start a proxy.
 *
 * @module
 */
import { Option } from 'commander'
import { parseEndpoint, type EndpointSpec } from '../../proxy/endpoint-spec.ts'
import { validatePoolSettings, type PoolSettings } from '../../proxy/pool/settings.ts'
import { parseLag, parsePoolSettings, parseReaderStale } from '../config/options.ts'
import { checkedOption, wordsOf } from './option.ts'

/** `--endpoint`, which may be repeated. */
export const endpointOption = (): Option =>
  new Option('--endpoint <spec...>', 'define an additional endpoint: NAME=reader|writer|any@PORT[:n1,n2 or :-n1]').env(
    'ALLWRITE_ENDPOINT',
  )

export const readerLagOption = (): Option =>
  checkedOption(
    '--reader-lag <entries>',
    'maximum replication lag, in journal entries, of a node that serves a reader endpoint',
    'ALLWRITE_READER_LAG',
    parseLag,
  )

export const readerStaleOption = (): Option =>
  checkedOption(
    '--reader-stale <time>',
    'close reader endpoints if their data is older than this, such as 30s (default: no limit)',
    'ALLWRITE_READER_STALE',
    parseReaderStale,
  )

export const poolOption = (): Option =>
  new Option(
    '--pool <setting...>',
    `set a connection pool setting as NAME=VALUE, where NAME is one of: ${Object.keys(validatePoolSettings({})).join(', ')}`,
  ).env('ALLWRITE_POOL')

export const noPoolOption = (): Option =>
  new Option(
    '--no-pool',
    'disable connection pooling; each session stays on one node and is disconnected if that node fails',
  )

/**
 * Returns the pool settings, or undefined if pooling is disabled.
 * @throws AllwriteError configuration
 */
export function poolOf(value: unknown): Partial<PoolSettings> | undefined {
  return value === false ? undefined : parsePoolSettings(wordsOf(value))
}

/** @throws AllwriteError configuration */
export function endpointsOf(value: unknown): readonly EndpointSpec[] {
  return wordsOf(value).map(parseEndpoint)
}
