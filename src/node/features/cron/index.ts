/** Scheduled jobs, with the functions and tables of the extension pg_cron (docs/cron.md). */
import { proxyRole } from '../../../login/proxy-token.ts'
import {
  list,
  queryOf,
  replaceBytes,
  sqlFile,
  tree,
  upcallSqlState,
  type DatabaseHooks,
  type DatabaseHost,
  type Feature,
  type KeyChanges,
  type NodeServices,
  type ParsedStatement,
  type ServingHost,
} from '../../feature-api.ts'
import { cronDefaults, hasExtension } from './jobs.ts'
import { enterMessage, fenceUpcalls } from './lease.ts'
import { Scheduler } from './scheduler.ts'

const control = `comment = 'Job scheduler for PostgreSQL'\ndefault_version = '1.6'\nschema = pg_catalog\n`

/** A dump of pg_cron 1.4 names the schema `public`. With CASCADE, PostgreSQL uses the extension's own schema instead. */
function acceptAnySchema({ type, body }: ParsedStatement, sql: string): string | undefined {
  if (type !== 'CreateExtensionStmt' || body['extname'] !== 'pg_cron') return undefined
  const options = list(body['options']).map((item) => tree(tree(item)['DefElem']))
  const at = options.find(({ defname }) => defname === 'schema')?.['location']
  if (typeof at !== 'number' || options.some(({ defname }) => defname === 'cascade')) return undefined
  return replaceBytes(sql, at, at, ' CASCADE ')
}

/** @param current holds the fence of the scheduler that starts jobs. Their sessions may be in any database. */
function openDatabase(node: NodeServices, host: DatabaseHost, current: { fence?: KeyChanges }): DatabaseHooks {
  let serving: ServingHost | undefined
  /** The catalog state in which the extension was last looked for. */
  let checked: number | undefined
  let isBusy = false
  const startIfCreated = async (): Promise<boolean> => {
    const state = host.catalogState()
    if (!(await hasExtension(host.query))) {
      checked = state
      return false
    }
    await host.openNodeApi()
    if (serving === undefined) return false
    const client = await serving.connect('cron', 'SET search_path = pg_catalog, pg_temp')
    void new Scheduler(serving, queryOf(client), node.query).run((fence) => (current.fence = fence))
    return true
  }
  return {
    poll() {
      if (isBusy || checked === host.catalogState() || !host.topology().isPrimary) return
      isBusy = true
      startIfCreated().then(
        (hasStarted) => (isBusy = hasStarted),
        (error: unknown) => {
          isBusy = false
          host.log.warn({ err: error, database: host.name }, 'could not start the cron scheduler')
        },
      )
    },
    serve(started) {
      serving = started
      return { upcalls: () => [fenceUpcalls(() => current.fence)] }
    },
  }
}

export const cron: Feature = {
  sql: [
    sqlFile('features/cron/schedule.sql'),
    sqlFile('features/cron/jobs.sql', { proxyRole }),
    sqlFile('features/cron/runs.sql', { upcallSqlState, enterMessage }),
  ].join('\n'),
  settings: cronDefaults,
  extensionFiles: { 'pg_cron.control': control, 'pg_cron--1.6.sql': sqlFile('features/cron/pg_cron.sql') },
  statements: { rewrite: acceptAnySchema },
  start(node) {
    const current = {}
    return { open: (host) => openDatabase(node, host, current) }
  },
}
