/**
 * Verifies the databases one after another: first the schema, then the rows, then optionally the indexes.
 *
 * Objects are identified by name. Each list is therefore read a second time, so that a renamed object is not missed.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../../core/errors.ts'
import { timeLeftText } from '../../../../core/progress.ts'
import type { VerifyOptions } from '../../../../core/verification.ts'
import type { NodeServices } from '../../../feature-api.ts'
import type { Target } from '../messages.ts'
import { catalogNames } from '../scan/catalogs.ts'
import { failureOf } from '../scan/snapshot.ts'
import { checkIndexes, checkTargets, type CheckContext } from './check.ts'
import { batchesOf, listDatabases, listRelations, type Inventory, type Relation } from './inventory.ts'

/** A database is closed while it is copied. Listing it is attempted this often, with this delay in ms. */
const listingsMax = 5
const listAgainMs = 500

type Node = Pick<NodeServices, 'server' | 'query'>

const namesOf = (relations: readonly Relation[]): string[] => relations.map(({ name }) => name)
const bytesOf = (relations: readonly Relation[]): number => relations.reduce((sum, { bytes }) => sum + bytes, 0)

/** Returns undefined if the database cannot be read, which is recorded. */
const readInventory = async (node: Node, context: CheckContext, table?: string): Promise<Inventory | undefined> => {
  const { database, findings, signal } = context
  for (let listings = 1; ; listings++) {
    try {
      return await listRelations(node.server, database, table)
    } catch (error) {
      if (error instanceof AllwriteError || listings === listingsMax) {
        findings.notChecked.push({ database, reason: failureOf(error).failure })
        return undefined
      }
      await delay(listAgainMs, undefined, { signal })
    }
  }
}

const verifyDatabase = async (node: Node, context: CheckContext, options: VerifyOptions, isFirst: boolean) => {
  const targetsOf = (kind: Target['kind'], names: readonly string[]): Target[] => names.map((name) => ({ kind, name }))
  context.onProgress(`database "${context.database}"`)
  if (options.table === undefined) await checkTargets(context, targetsOf('schema', catalogNames(isFirst)))
  const seen = new Set<string>()
  let inventory: Inventory | undefined
  for (let pass = 0; pass < 2; pass++) {
    inventory = await readInventory(node, context, options.table)
    if (inventory === undefined) return
    const tables = inventory.tables.filter(({ name }) => !seen.has(name))
    const total = seen.size + tables.length
    const [begunMs, totalBytes] = [context.now(), bytesOf(tables)]
    let doneBytes = 0
    for (const batch of batchesOf(tables)) {
      const describeOverall = (fraction: number): string => {
        const left = timeLeftText(context.now() - begunMs, doneBytes + fraction * bytesOf(batch), totalBytes)
        return ` (${seen.size} of ${total} tables done${left})`
      }
      await checkTargets({ ...context, describeOverall }, targetsOf('table', namesOf(batch)))
      for (const { name } of batch) seen.add(name)
      doneBytes += bytesOf(batch)
    }
  }
  if (options.amcheck === true)
    for (const batch of batchesOf(inventory?.indexes ?? [])) await checkIndexes(context, namesOf(batch))
}

export const verifyDatabases = async (
  node: Node,
  context: Omit<CheckContext, 'database'>,
  options: VerifyOptions,
): Promise<void> => {
  const seen = new Set<string>()
  for (let pass = 0; pass < 2; pass++) {
    for (const [database, isFirst] of await listDatabases(node.query)) {
      const exists = async (): Promise<boolean> => (await listDatabases(node.query)).has(database)
      if (seen.has(database) || database !== (options.database ?? database) || !(await exists())) continue
      seen.add(database)
      const { notChecked } = context.findings
      const before = notChecked.length
      await verifyDatabase(node, { ...context, database }, options, isFirst)
      // A database that was dropped meanwhile leaves nothing unchecked.
      if (options.database === undefined && !(await exists())) notChecked.length = before
    }
  }
}
