/**
 * The process that installs Allwrite's SQL in a new cluster's template, so that the nodes need not each do so.
 *
 * Contract: it reads a `TemplateRequest` (control/data-dir/template.ts) from its standard input. It exits with status 0 after
 * a clean shutdown of the template's server. Otherwise it prints the reason to standard error, and may leave that server running.
 *
 * @module
 */
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import type { TemplateRequest } from '../control/data-dir/template.ts'
import { AllwriteError, assert } from '../core/errors.ts'
import { installSchema } from '../node/catalog/install.ts'
import { installTemplateLoginTriggers } from '../node/database/templates.ts'
import { features } from '../node/features.ts'
import { appVerifier } from '../node/server/app-role.ts'
import { testServerBuild } from '../node/server/self-test.ts'
import { appRoleSql, connectAsAgent, queryOf } from '../node/server/server.ts'
import { serverSocketPort, startPostgres } from '../postgres/index.ts'

async function prepare({ binaries, dataDir, runtimeDir, database, appUser, secrets }: TemplateRequest): Promise<void> {
  const socketDir = join(runtimeDir, 'server')
  const postgres = await startPostgres({
    binaries,
    dataDir,
    socketDir,
    port: serverSocketPort,
    // The caller syncs the directory afterwards.
    settings: { wal_level: 'logical', fsync: 'off', full_page_writes: 'off', autovacuum: 'off' },
    logFile: join(runtimeDir, 'postgres.log'),
  })
  const connectSpare = (name: string, to = database) =>
    connectAsAgent({ socketDir, database: to, agentPassword: secrets.agentSecret, name, onLost: () => undefined })
  const admin = await connectSpare('template')
  await admin.query('SET session_replication_role = replica')
  await admin.query(appRoleSql(appUser, appVerifier(appUser, secrets.appPassword, secrets)))
  await installTemplateLoginTriggers({ connectSpare }, queryOf(admin))
  await installSchema(admin, features, secrets)
  await testServerBuild(admin, dataDir)
  await admin.end()
  const { code } = await postgres.stop('fast')
  assert(code === 0, "the template's server shuts down cleanly")
}

try {
  await prepare((await json(process.stdin)) as TemplateRequest)
} catch (thrown) {
  const { message, detail } = AllwriteError.from(thrown)
  process.stderr.write([message, detail].filter(Boolean).join('\n'))
  process.exit(1)
}
