/**
 * The summary of the latest verification, as this node knows it. It is kept in a file next to the data directory, so it
 * survives a restart and a rebuild. If the file is lost, the node adopts the summary of its peers.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseVerificationSummary, type VerificationSummary } from '../../../core/verification.ts'
import { replaceFileSync } from '../../../wire/durable-file.ts'
import type { NodeServices } from '../../feature-api.ts'

export interface History {
  readonly summary: VerificationSummary | undefined
  /** The Unix time in ms at which this node first started. The first scheduled run is due one interval later. */
  readonly since: number
  record(summary: VerificationSummary): void
}

const read = (path: string): { readonly since?: unknown; readonly summary?: unknown } => {
  try {
    return { ...(JSON.parse(readFileSync(path, 'utf8')) as object) }
  } catch {
    return {}
  }
}

export const openHistory = ({
  nodeDir,
  wallClock,
  log,
}: Pick<NodeServices, 'nodeDir' | 'wallClock' | 'log'>): History => {
  const path = join(nodeDir, 'verification.json')
  const stored = read(path)
  const since = typeof stored.since === 'number' ? stored.since : wallClock()
  let summary = parseVerificationSummary(stored.summary)
  const write = (): void => {
    try {
      replaceFileSync(path, `${JSON.stringify({ since, summary })}\n`)
    } catch (error) {
      log.warn({ err: error }, 'could not store the result of the verification')
    }
  }
  if (stored.since !== since) write()
  return {
    get summary() {
      return summary
    },
    since,
    record(newer) {
      if (JSON.stringify(newer) === JSON.stringify(summary)) return
      summary = newer
      write()
    },
  }
}
