/**
 * Prepares REINDEX, CLUSTER and VACUUM FULL, which usually affect only their own node (ADR 50).
 *
 * - If the entries of an index depend on the session or on other rows, all nodes must rebuild it at one position.
 * - The writes of a user's event trigger need a transaction that the agent can replicate.
 *
 * A REINDEX that can run in a transaction block therefore gets one, in which it is captured like other DDL. Before any other
 * command, a separate transaction rebuilds such indexes on all nodes. The command then gives them the same entries again.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { quoteIdentifier } from '../../../core/quote.ts'
import {
  list,
  optionOn,
  parse,
  text,
  tree,
  unwrap,
  withoutContext,
  type ClassifiedStatement,
  type RoundTripResult,
  type SessionHandle,
  type SessionHooks,
} from '../../feature-api.ts'
import { commitDdl } from './steps.ts'

/** The request of `allwrite.plan_rebuild()`. If it names neither relations nor a schema, it covers the database. */
interface Rebuild {
  readonly command: 'REINDEX' | 'CLUSTER' | 'VACUUM'
  readonly relations?: readonly { readonly name: string; readonly withChildren: boolean }[]
  readonly schema?: string
  readonly concurrently?: boolean
}

const relationsOf = (ranges: readonly unknown[]): Pick<Rebuild, 'relations'> => {
  const relations = ranges
    .filter((range) => range !== undefined)
    .map(tree)
    .map(({ schemaname, relname, inh }) => ({
      name: [text(schemaname) ?? [], text(relname) ?? []].flat().map(quoteIdentifier).join('.'),
      withChildren: inh === true,
    }))
  return relations.length === 0 ? {} : { relations }
}

function rebuildOf(statement: ClassifiedStatement | undefined): Rebuild | undefined {
  if (statement?.kind !== 'local' || !['REINDEX', 'CLUSTER', 'VACUUM'].includes(statement.tag)) return undefined
  const parsed = parse(statement.text)
  const { type, body = {} } = (parsed.kind === 'statements' ? parsed.pieces[0] : undefined) ?? {}
  if (type === 'VacuumStmt') {
    const ranges = list(body['rels']).map((item) => unwrap(item).body['relation'])
    return optionOn(body['options'], 'full') ? { command: 'VACUUM', ...relationsOf(ranges) } : undefined
  }
  const relations = relationsOf([body['relation']])
  if (type === 'ClusterStmt') return { command: 'CLUSTER', ...relations }
  if (type !== 'ReindexStmt' || body['kind'] === 'REINDEX_OBJECT_SYSTEM') return undefined
  const schema = body['kind'] === 'REINDEX_OBJECT_SCHEMA' ? { schema: text(body['name']) ?? '' } : {}
  return { command: 'REINDEX', ...relations, ...schema, concurrently: optionOn(body['params'], 'concurrently') }
}

export function rebuildHooks(session: SessionHandle): Pick<SessionHooks, 'delays' | 'beforeStatements'> {
  const run = (name: string, rebuild: Rebuild, argument: string): Promise<RoundTripResult> =>
    session.call(name, [JSON.stringify(rebuild), argument])

  /** Resolves to the result of a call that has failed. */
  const prepare = async (rebuild: Rebuild): Promise<RoundTripResult | undefined> => {
    const isIdle = session.state === 'idle'
    const planned = await run('plan_rebuild', rebuild, String(!isIdle))
    if (planned.error) return planned
    if (planned.value === 'in transaction' && isIdle) {
      await session.openImplicit()
      return prepare(rebuild)
    }
    if (planned.value !== 'in advance') return undefined
    const step = (): Promise<RoundTripResult> => run('rebuild_in_advance', rebuild, session.options.journalSecret)
    if (!isIdle) {
      session.work.mayHaveUndecodedWrites = session.request.hasDdl = true
      return step().then((answer) => answer.error && answer)
    }
    const result = await commitDdl(session, () => {
      session.work.isIntermediate = true
      return step()
    })
    if (!(result instanceof AllwriteError)) return undefined
    const { sqlState, message, detail = '', hint = '' } = result
    return session.call('raise_rebuild_error', [sqlState, message, detail, hint])
  }

  return {
    delays: (statement) => rebuildOf(statement) !== undefined,
    async beforeStatements(plans) {
      const rebuild = rebuildOf(plans.at(-1)?.statement)
      if (rebuild === undefined || session.state === 'failed') return undefined
      // Earlier statements of the batch will share the command's transaction.
      const isShared = plans.slice(0, -1).some(({ statement }) => statement?.kind !== 'empty')
      if (isShared && session.state === 'idle') await session.openImplicit()
      const failed = await prepare(rebuild)
      if (failed?.errorFrame) session.out.push(withoutContext(failed.errorFrame))
      return failed
    },
  }
}
