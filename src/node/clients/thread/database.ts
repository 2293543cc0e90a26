/**
 * What the sessions of one database share within a session thread: the classifier, the batch queues, a stock of capture
 * nonces and the features' session code.
 *
 * @module
 */
import type { ClusterSecrets } from '../../../core/secrets.ts'
import type { Link, Remote } from '../../../threads/link.ts'
import type { ThreadHooks, ThreadHost, WriteWatch } from '../../feature.ts'
import { features, statementRules } from '../../features.ts'
import { openSessionReservations } from '../../reservations/session.ts'
import type { FunctionOids } from '../../session/backend/functions.ts'
import { BatchQueues } from '../../session/batching/queue.ts'
import { createBatchableTables } from '../../session/batching/tables.ts'
import type { ClassifiedQuery, SessionFacts } from '../../statement/contract.ts'
import {
  createStatementClassifier,
  emptyCatalogFacts,
  needsLongParse,
  type StatementClassifier,
} from '../../statement/index.ts'
import type { NodeLog } from '../../status.ts'
import { soleHook } from '../../util/hooks.ts'
import { openDatabaseNumbers, type DatabaseNumbers } from '../../util/shared-state.ts'
import type { ParserThread } from '../long-sql/parser-thread.ts'
import type { CatalogService, Job } from '../long-sql/protocol.ts'
import {
  featureServiceName,
  type DatabaseControl,
  type DatabaseService,
  type NodeService,
  type ThreadOptions,
} from '../protocol.ts'
import { createCatalogFacts } from './catalog.ts'
import type { NodeView } from './node-view.ts'

/** The size limit of the statement classification cache, in bytes. */
const classifierBytesMax = 16 * 1024 * 1024
/** The number of nonces in one request. More are requested when half of them are left. */
const noncesPerRequest = 128

export interface ThreadContext {
  readonly options: ThreadOptions
  readonly link: Link
  readonly node: Remote<NodeService>
  readonly view: NodeView
  readonly secrets: () => ClusterSecrets
  readonly log: NodeLog
  readonly parser: ParserThread
  /** The open databases in which this thread has had a session. */
  readonly databases: Map<number, ThreadDatabase>
}

export interface ThreadDatabase {
  readonly service: Remote<DatabaseService>
  readonly numbers: DatabaseNumbers
  readonly classifier: StatementClassifier
  /** Returns undefined if the classifier would not take long. */
  readonly classifyLong: (text: string, facts: SessionFacts) => Promise<ClassifiedQuery> | undefined
  readonly hasDeferrable: () => boolean
  readonly foldsContext: () => boolean
  readonly watchCatalog: (onChange: () => void) => () => void
  readonly functions: FunctionOids
  readonly takeNonce: () => string
  readonly hooks: readonly ThreadHooks[]
  readonly writeWatch: WriteWatch | undefined
  readonly batchQueues: BatchQueues
}

/** A capture message can reach the main thread before any message of this thread, so nonces are issued in advance. */
const createNonceStock = (service: Remote<DatabaseService>): ThreadDatabase['takeNonce'] => {
  const stock: string[] = []
  const take = (): string => {
    const nonce = stock.pop()
    if (nonce === undefined) stock.push(...service.callSync('issueNonces', noncesPerRequest))
    else if (stock.length === noncesPerRequest / 2)
      void service.call('issueNonces', noncesPerRequest).then((more) => stock.push(...more))
    return nonce ?? take()
  }
  return take
}

const cacheFunctionOids = (service: Remote<DatabaseService>): FunctionOids => {
  const oids = new Map<string, (number | undefined)[]>()
  return (name, argumentCount) => {
    let overloads = oids.get(name)
    if (overloads === undefined) oids.set(name, (overloads = []))
    return (overloads[argumentCount] ??= service.callSync('functionOid', name, argumentCount))
  }
}

const classifyIn = (
  parser: ParserThread,
  service: Remote<DatabaseService>,
  version: () => Pick<Job, 'summary' | 'catalogState'>,
): ThreadDatabase['classifyLong'] => {
  const catalog: CatalogService = {
    lookUp: (...args) => service.callSync('lookUp', ...args),
    effectsOf: (query) => service.callSync('effectsOf', query),
  }
  return (text, facts) => (needsLongParse(text) ? parser.classify({ text, facts, ...version() }, catalog) : undefined)
}

export const openThreadDatabase = (context: ThreadContext, id: number, name: string): ThreadDatabase => {
  const { link, node, view, databases } = context
  const service = link.remote<DatabaseService>(id)
  const numbers = openDatabaseNumbers(service.callSync('memory'))
  let summary = service.callSync('catalog')
  const classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: emptyCatalogFacts,
    cacheBytesMax: classifierBytesMax,
  })
  // State 0 marks a statement that was classified without the catalog.
  classifier.setContext(createCatalogFacts(service, summary))
  const watchers = new Set<() => void>()
  const closers = [
    (): void => void databases.delete(id),
    link.serve<DatabaseControl>(id, {
      catalogChanged(next) {
        classifier.setContext(createCatalogFacts(service, (summary = next)))
        for (const onChange of watchers) onChange()
      },
      close: () => closers.forEach((close) => close()),
    }),
  ]
  const host: ThreadHost = {
    node: context.options.node,
    name,
    nodeApi: view,
    walPassed: () => BigInt(numbers.get('walPassed')),
    catalogState: () => classifier.state,
    secrets: context.secrets,
    query: (...args) => service.call('query', ...args),
    controlQuery: (...args) => service.call('controlQuery', ...args),
    remote: (key) => link.remote(featureServiceName(id, key.name)),
    databaseResult: (command, signal) => node.call('databaseResult', command, signal),
    clearPools(vacated) {
      const over = new AbortController()
      void node.call('clearPools', vacated, over.signal)
      return () => over.abort()
    },
    onClose: (close) => void closers.push(close),
  }
  const hooks = [...features.flatMap(({ inThread }) => inThread?.(host) ?? []), openSessionReservations(host, numbers)]
  const batchQueues = new BatchQueues(
    createBatchableTables((...args) => service.call('catalogQuery', ...args), host.catalogState),
    () => numbers.get('hasRemoteReservation') === 1 || numbers.get('isUnbatched') === 1,
    () => view.health.keepsHistory,
  )
  const database: ThreadDatabase = {
    service,
    numbers,
    classifier,
    classifyLong: classifyIn(context.parser, service, () => ({ summary, catalogState: classifier.state })),
    hasDeferrable: () => summary.hasDeferrable,
    foldsContext: () => summary.foldsContext,
    watchCatalog(onChange) {
      watchers.add(onChange)
      return () => void watchers.delete(onChange)
    },
    functions: cacheFunctionOids(service),
    takeNonce: createNonceStock(service),
    hooks,
    writeWatch: soleHook(hooks, 'writeWatch'),
    batchQueues,
  }
  databases.set(id, database)
  return database
}
