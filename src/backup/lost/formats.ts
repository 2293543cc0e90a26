/**
 * Formats lost transactions as a list or as JSON. Each format writes as it reads, so a large transaction
 * needs no memory.
 *
 * @module
 */
import { nodeId, nodeName } from '../../core/ids.ts'
import type { Transaction } from '../../node/order/committed-changes.ts'
import type { Catalog } from './catalog.ts'
import type { LostChange, LostVisitor } from './read.ts'

/** The entries that one failover or recovery lost. */
export interface LostEpoch {
  readonly epoch: number
  readonly region: string
  /** Set if a recovery lost them: the generation to which they belong. */
  readonly generation?: number
  /** The last position that the cluster kept, and the last lost one. */
  readonly after: number
  readonly last: number
  /** The lost positions that the journal had already trimmed, or null if there are none. */
  readonly trimmed: { readonly from: number; readonly to: number } | null
  /** The nodes that took part in the failover. They acknowledged none of their lost transactions. */
  readonly survivingNodes: readonly number[]
}

export interface LostFormat {
  /** Starts an epoch, and returns the visitor for its transactions. */
  beginEpoch(epoch: LostEpoch): LostVisitor
  endEpoch(): void
  end(): void
}

export type CreateFormat = (write: (text: string) => void, catalog: Catalog) => LostFormat

export const headOf = (
  epoch: LostEpoch,
  { position, index, node, author }: Transaction,
  id: number,
  catalog: Catalog,
) => ({
  position,
  index,
  node,
  databaseId: id,
  database: catalog.get(id)?.name ?? null,
  neverAcknowledged: epoch.survivingNodes.some((one) => nodeName(nodeId(one)) === node),
  time: author === undefined ? null : new Date(author.ms).toISOString(),
  role: author?.user ?? null,
})
export type Head = ReturnType<typeof headOf>

/** Names are users' text, which must not break a line or a comment. */
const oneLine = (text: string): string => text.replaceAll(/\p{Cc}/gu, ' ')

export const describeEpoch = ({ epoch, region, generation, after, last, trimmed }: LostEpoch): string[] => [
  `${generation === undefined ? `epoch ${epoch}, region ${region}` : `generation ${generation}`}: positions ${after + 1} to ${last} were lost`,
  ...(trimmed
    ? [`positions ${trimmed.from} to ${trimmed.to} had been trimmed from the journal and cannot be listed`]
    : []),
]

export const describeHead = ({ position, node, database, databaseId, neverAcknowledged, time, role }: Head): string =>
  oneLine(
    [
      `position ${position}`,
      node,
      `database ${database ?? databaseId}`,
      ...(time === null ? [] : [time]),
      ...(role === null || role === '' ? [] : [`role ${role}`]),
      ...(neverAcknowledged ? ['never acknowledged'] : []),
    ].join(', '),
  )

const subjectOf = (change: LostChange): string => {
  if (change.kind === 'statement') return change.text.replaceAll(/\s+/g, ' ').slice(0, 100)
  return change.kind === 'large object'
    ? `${change.action} large object`
    : `${change.kind} ${change.schema}.${change.table}`
}

export const listFormat: CreateFormat = (write, catalog) => {
  let epochs = 0
  let transactions = 0
  return {
    beginEpoch(epoch) {
      epochs++
      transactions = 0
      write(`${describeEpoch(epoch).join('\n')}\n`)
      const rows = new Map<string, number>()
      return {
        begin(transaction, database) {
          transactions++
          write(`  ${describeHead(headOf(epoch, transaction, database, catalog))}\n`)
        },
        change(change) {
          const isRow = change.kind !== 'statement' && change.kind !== 'truncate'
          rows.set(subjectOf(change), (rows.get(subjectOf(change)) ?? 0) + Number(isRow))
        },
        end() {
          for (const [subject, count] of rows)
            write(`    ${oneLine(subject)}${count === 0 ? '' : `: ${count} row${count === 1 ? '' : 's'}`}\n`)
          rows.clear()
        },
      }
    },
    endEpoch: () => write(`${transactions} lost transaction${transactions === 1 ? '' : 's'}\n`),
    end() {
      if (epochs === 0) write('this machine has no lost transactions\n')
    },
  }
}

export const jsonFormat: CreateFormat = (write, catalog) => {
  /** True if the innermost open array has an element. */
  let needsComma = false
  const element = (json: string): void => {
    write(`${needsComma ? ',' : ''}\n${json}`)
    needsComma = true
  }
  const open = (fields: object, array: string): void => {
    element(`${JSON.stringify(fields).slice(0, -1)},"${array}":[`)
    needsComma = false
  }
  const close = (): void => {
    write(']}')
    needsComma = true
  }
  write('{"epochs":[')
  return {
    beginEpoch(epoch) {
      open({ ...epoch, survivingNodes: epoch.survivingNodes.map((node) => nodeName(nodeId(node))) }, 'transactions')
      return {
        begin: (transaction, database) => open(headOf(epoch, transaction, database, catalog), 'changes'),
        change: (change) => element(JSON.stringify(change)),
        end: close,
      }
    },
    endEpoch: close,
    end: () => write(']}\n'),
  }
}
