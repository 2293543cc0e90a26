/** Runs the migration commands of docs/aurora.md against a plain server that has Aurora's roles. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { delimiter, dirname } from 'node:path'
import { test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip, startCluster } from '#testing/cluster.ts'
import { waitForQuiescence } from '#testing/equality.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { signal } from '#testing/processes.ts'
import { openTerminal } from '#testing/terminal.ts'
import { condaForgeBinDir } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { rdsAccessOf, rdsClient } from './rds-client.ts'

const root = new URL('../../../', import.meta.url)

const conninfoOf = (url: string): string => {
  const { hostname, port, username, password } = new URL(url)
  return `host=${hostname} port=${port} user=${username} password='${password}'`
}
const shopAt = (url: string): string => url.replace(/\/postgres$/, '/shop')
const loginAs = (url: string, role: string): string => url.replace(/\/\/.*@/, `//${role}:secret@`)
const rowsOf = (url: string, text: string): Promise<unknown[][]> =>
  withClient(url, async (client) => (await client.query({ text, rowMode: 'array' })).rows)

/** The bootstrap superuser becomes rdsadmin, and postgres becomes the master user. */
const auroraRoles = `
  alter role allwrite rename to rdsadmin;
  alter role rdsadmin set default_transaction_read_only = off;
  create role rds_superuser; create role rds_replication; create role rds_password; create role rds_iam; create role rds_ad;
  create role rdsrepladmin replication; create role rdstopmgr login;
  grant pg_monitor, pg_read_all_data, rds_replication, rds_password to rds_superuser with admin option;
  create role reports login in role rds_iam;
  grant rds_superuser to postgres with admin option; grant rds_iam to postgres;
  alter role postgres nosuperuser noreplication nobypassrls`

/** The role deploy gets two grants of app, from different grantors. */
const ownRoles = `
  create role deploy login createrole in role rds_superuser;
  create role cdc login in role rds_replication;
  grant deploy to postgres;
  set role deploy; create role app login password 'old'; grant app to deploy`

const schema = `
  create table orders (id serial primary key, item text);
  insert into orders (item) values ('tea'), ('coffee');
  grant select on orders to app, rds_superuser, rds_replication, rdsadmin`

const memberships = `select roleid::regrole::text, member::regrole::text, admin_option, inherit_option, set_option
  from pg_auth_members where member::regrole::text !~ '^(allwrite|postgres)' order by 1, 2, 3`

test('a database moves from Aurora', { skip }, async (t) => {
  await using aurora = await startPlainServer()
  for (const sql of [auroraRoles, ownRoles, 'create database shop']) await rowsOf(aurora.url, sql)
  await rowsOf(shopAt(aurora.url), schema)
  await using cluster = await startCluster({ nodes: 2, args: ['--rds-declare', 'MasterUsername=deploy'] })
  const { http, aws } = await rdsAccessOf(cluster)
  const rds = rdsClient(http, aws)
  const setMasterPassword = () =>
    rds.modifyDBCluster({ DBClusterIdentifier: 'allwrite', MasterUserPassword: 'new-secret' })
  const { type } = openTerminal({
    folder: dirname(cluster.dir),
    env: {
      PATH: [condaForgeBinDir(), process.env['PATH']].filter(Boolean).join(delimiter),
      OLD: conninfoOf(aurora.url),
      NEW: conninfoOf(cluster.url),
    },
    own: new Map([['monitoring/', fileURLToPath(new URL('monitoring/', root))]]),
  })
  const second = shopAt(cluster.urlOf(2))

  await t.test('a declared master user must exist before it gets a password', () =>
    assert.rejects(setMasterPassword(), { Code: 'InvalidParameterValue', message: /"deploy" does not exist/ }),
  )

  await t.test('a master user who is no superuser copies the roles, grants and rows', async () => {
    await type(`pg_dumpall -d "$OLD" --roles-only --no-role-passwords -f roles.sql`)
    await type(
      `sed -Ei '/^CREATE ROLE (postgres|rds_iam);/d; /^ALTER ROLE (postgres WITH|rds[a-z]*admin|rdstopmgr) /d' roles.sql`,
    )
    await type(`sed -Ei '/^GRANT rds_iam TO postgres[ ;]/d; s/ GRANTED BY rdsadmin;/;/' roles.sql`)
    await type(`psql "$NEW" -v ON_ERROR_STOP=1 --single-transaction -f roles.sql`)
    await type(`pg_dump "$OLD dbname=shop" -Fd -j 4 -f dump --exclude-extension '(apg|aurora|rds)_*'`)
    await type(`pg_restore -d "$NEW" --create -j 4 dump`)
    await rowsOf(cluster.url, `alter role app password 'secret'`)
    await setMasterPassword()
    await waitForQuiescence(cluster)
    assert.deepEqual(await rowsOf(second, memberships), await rowsOf(aurora.url, memberships))
    for (const url of [loginAs(second, 'app'), loginAs(second, 'deploy').replace('secret', 'new-secret')])
      assert.deepEqual(await rowsOf(url, 'select item from orders order by id'), [['tea'], ['coffee']])
  })

  await t.test('postgres stays a superuser, and the internal roles of Aurora cannot log in', async () => {
    const privileged = `select rolname, rolsuper from pg_roles where rolname ~ '^(rds|postgres)' and (rolsuper or rolcanlogin or rolreplication)`
    assert.deepEqual(await rowsOf(second, privileged), [['postgres', true]])
  })

  await t.test('the monitoring functions agree with the RDS API, for any role', async () => {
    await type(`psql "$NEW dbname=shop" -v ON_ERROR_STOP=1 -f monitoring/aurora-functions.sql`)
    await type(`psql "$NEW dbname=shop" -c 'SELECT server_id, replica_lag_in_msec FROM aurora_replica_status()'`)
    // The script can be repeated.
    await rowsOf(shopAt(cluster.url), readFileSync(new URL('monitoring/aurora-functions.sql', root), 'utf8'))
    await rds.modifyDBInstance({ DBInstanceIdentifier: 'n2', NewDBInstanceIdentifier: 'shop-2' })
    const { DBCluster } = await rds.failoverDBCluster({
      DBClusterIdentifier: 'allwrite',
      TargetDBInstanceIdentifier: 'n1',
    })
    await waitForQuiescence(cluster)
    const app = loginAs(second, 'app')
    assert.deepEqual(await rowsOf(app, 'select aurora_db_instance_identifier(), aurora_version()'), [
      ['shop-2', `${DBCluster?.EngineVersion}.0`],
    ])
    const replicas = `select server_id, session_id = 'MASTER_SESSION_ID', replica_lag_in_msec, durable_lsn > 0 from aurora_replica_status()`
    await until('no node lags', async () => {
      assert.deepEqual(await rowsOf(app, replicas), [
        ['n1', true, 0, true],
        ['shop-2', false, 0, true],
      ])
      return true
    })
    await cluster.command(['verify'])
  })

  await t.test('the replica lag grows while a node applies nothing', async () => {
    const first = shopAt(cluster.urlOf(1))
    const pid = (await cluster.status())[1]?.agentPid ?? assert.fail()
    signal(pid, 'SIGSTOP')
    try {
      await rowsOf(first, `update orders set item = 'milk'`)
      const lagging = `select from aurora_replica_status() where server_id = 'shop-2' and replica_lag_in_msec > 300`
      await until('the lag is reported', async () => (await rowsOf(first, lagging)).length === 1, { everyMs: 100 })
    } finally {
      signal(pid, 'SIGCONT')
    }
  })
})
