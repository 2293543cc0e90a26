/**
 * Parses a custom endpoint definition, `NAME=TYPE@PORT[:MEMBERS]`, such as `reports=reader@15500:n2,n3` or
 * `batch=any@15501:-n1`.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { parseNodeName } from '../core/ids.ts'
import type { EndpointKind } from './contract.ts'
import type { PoolConfig } from './pool/settings.ts'

export interface EndpointSpec extends PoolConfig {
  /** For metrics and logs. */
  readonly name: string
  readonly kind: EndpointKind
  readonly port: number
  /** If absent, the endpoint includes all nodes, including those added later. */
  readonly members?: readonly number[]
  readonly excluded?: readonly number[]
}

/** The custom endpoint types, under the names that Aurora uses. */
const kinds: Readonly<Record<string, EndpointKind>> = { reader: 'reader', writer: 'cluster', any: 'any' }

const portMax = 65_535

/** @throws AllwriteError configuration */
export function parseEndpoint(text: string): EndpointSpec {
  const [, name, type, port, list] = /^([a-z][a-z0-9_-]*)=([a-z]+)@(\d+)(?::(.+))?$/i.exec(text) ?? []
  const kind = kinds[type?.toLowerCase() ?? '']
  const number = Number(port)
  if (name === undefined || kind === undefined || number < 1 || number > portMax) throw refused(text)
  if (list === undefined) return { name, kind, port: number }
  const words = list.split(',')
  const isExclusion = words.every((word) => word.startsWith('-'))
  const nodes = words.map((word) => parseNodeName(isExclusion ? word.slice(1) : word))
  if (!nodes.every((node) => node !== undefined)) throw refused(text)
  return { name, kind, port: number, ...(isExclusion ? { excluded: nodes } : { members: nodes }) }
}

const refused = (text: string): AllwriteError =>
  new AllwriteError('configuration', `invalid endpoint: "${text}"`, {
    detail:
      'Expected NAME=TYPE@PORT, where TYPE is reader, writer or any. Append :n1,n2 to include only those nodes, or :-n1,-n2 to exclude them.',
  })
