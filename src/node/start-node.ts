/**
 * Starts a node in any data state. A node without data is initialized or copied, a node with its own data continues,
 * and a node whose data is too old is rebuilt from a donor.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { createRegionLock } from './join/region-lock.ts'
import { createRetentionPin } from './join/retention-pin.ts'
import { provisionData, replaceData, type ProvisionOptions } from './join/provision.ts'
import { startAndCatchUp, type NodeOptions, type RunningNode } from './node.ts'
import type { LocalServer } from './server/server.ts'

/**
 * The maximum number of rebuilds in one start. If the journal's size limit is small, it may trim entries that a copy
 * needs while the copy is in progress.
 */
const replacementsMax = 3

/** Resolves when the node is ready to serve. On failure, leaves no server running. */
export const startNode = async (options: NodeOptions): Promise<RunningNode> => {
  const { dataDir, fsync, database, templateDir } = options.server
  // Pin the journal until the node's own housekeeping reports its position.
  using retentionPin = createRetentionPin(options.journal, options.node)
  await using regionLock = createRegionLock(() => options.placement().region, { ...options, database })
  const signal = new AbortController().signal
  const onProgress = (text: string): void => options.onProgress(text, true)
  const data = { dataDir, fsync, database, hasTemplate: templateDir !== null }
  const providing: ProvisionOptions = { ...options, ...data, onProgress, retentionPin, regionLock, signal }
  await provisionData(providing)
  for (let attempt = 1; ; attempt++) {
    const begun: { server?: LocalServer } = {}
    try {
      return await startAndCatchUp(options, begun)
    } catch (error) {
      await begun.server?.postgres.stop('immediate')
      if (!isTrimmed(error) || attempt > replacementsMax) throw error
      options.log.warn({ err: error }, 'rebuilding the node')
      await replaceData(providing, error.message)
    }
  }
}

const isTrimmed = (error: unknown): error is AllwriteError =>
  error instanceof AllwriteError && error.code === 'position_trimmed'
