/** Checks that changes to roles and databases reach all nodes, whether a command or a function makes them. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { Client } from 'pg'
import { fieldsOf } from '#testing/errors.ts'
import { openSharedCluster } from '#testing/shared-cluster.ts'
import type { SharedCluster } from '#testing/shared-cluster.ts'

let cluster: SharedCluster
let client: pg.Client
before(async () => {
  cluster = await openSharedCluster()
  client = await cluster.connect(1)
})
after(async () => {
  await client?.query(`do $$ begin
    execute format('revoke all on database %I from rt_app', current_database());
    drop role rt_app, rt_tenant, rt_other;
  end $$`)
  await client?.end()
  await cluster?.[Symbol.asyncDispose]()
})

const looks = [
  `select rolname, rolcanlogin, rolcreatedb, rolconnlimit, rolvaliduntil, rolpassword from pg_authid where rolname ~ '^rt_' order by 1`,
  `select roleid::regrole::text, member::regrole::text, admin_option, inherit_option from pg_auth_members where member::regrole::text ~ '^rt_' order by 1, 2`,
  `select r.rolname, s.setconfig from pg_db_role_setting s join pg_roles r on r.oid = s.setrole where r.rolname ~ '^rt_' order by 1`,
  `select a.grantee::regrole::text, a.privilege_type, a.is_grantable from pg_database d, aclexplode(d.datacl) a where d.datname = current_database()
      and a.grantee::regrole::text ~ '^rt_' order by 1, 2`,
  `select r.rolname, shobj_description(r.oid, 'pg_authid') from pg_roles r where r.rolname ~ '^rt_' order by 1`,
]

/** Runs the queries on all nodes, asserts that the results are equal, and returns them. */
const told = async (): Promise<string> => {
  const seen = new Set<string>()
  for (const { id } of cluster.nodes) {
    const node = await cluster.connect(Number(id.slice(1)))
    await node.query("set allwrite.consistency = 'cluster'")
    const answers = []
    for (const look of looks) answers.push((await node.query({ text: look, rowMode: 'array' })).rows)
    await node.end()
    seen.add(JSON.stringify(answers))
  }
  assert.equal(seen.size, 1, [...seen].join('\n'))
  return [...seen].join()
}

test('changes to roles and databases in a DO block reach all nodes', async () => {
  await client.query(`do $$ begin
    if not exists (select from pg_roles where rolname = 'rt_app') then create role rt_app login password 'of the app' connection limit 7; end if;
    create role rt_other;
    execute format('grant connect on database %I to rt_app with grant option', current_database());
    grant pg_read_all_data, rt_other to rt_app;
    alter role rt_app set search_path = "$user", public, 'it''s';
    comment on role rt_app is 'it''s the app';
  end $$`)
  const first = await told()
  for (const part of ['"rt_app",true,false,7', 'SCRAM-SHA-256', 'pg_read_all_data', "it's the app"])
    assert(first.includes(part), `${part} in ${first}`)

  await client.query(`do $$ begin
    revoke rt_other from rt_app; alter role rt_app reset search_path; alter role rt_app createdb nologin; comment on role rt_app is null;
    execute format('revoke grant option for connect on database %I from rt_app', current_database());
    drop role rt_other; create role rt_other login;
  end $$`)
  const second = await told()
  assert(
    second.includes('"rt_app",false,true,7') && second.includes('"rt_other",true') && !second.includes('search_path'),
    second,
  )
})

test('a function creates a tenant’s role and schema, and the same transaction uses them', async () => {
  await client.query(`create function make_tenant(name text) returns void language plpgsql as $$ begin
    execute format('create role %I', name);
    execute format('create schema %I authorization %I', name, name);
  end $$`)
  await client.query('begin')
  await client.query("select make_tenant('rt_tenant')")
  await client.query('create table rt_tenant.t (id int primary key)')
  await client.query('alter table rt_tenant.t owner to rt_tenant')
  await client.query('commit')
  assert((await told()).includes('rt_tenant'))
  const other = await cluster.connect(2)
  await other.query('set role rt_tenant')
  await other.query('insert into rt_tenant.t values (1)')
  await other.end()
  await client.query('do $$ begin drop schema rt_tenant cascade; drop role rt_tenant; end $$')
  assert(!(await told()).includes('rt_tenant'))
})

test('role changes by commands and by code in one transaction both replicate', async () => {
  await client.query('begin')
  await client.query(`create role rt_both login password 'x'`)
  await client.query('create table of_both (id int)')
  await client.query(`do $$ begin
    execute format('grant connect on database %I to rt_both', current_database());
    create role rt_more in role rt_both;
    grant select on of_both to rt_more;
  end $$`)
  await client.query('grant rt_both to rt_app')
  await client.query('commit')
  const both = await told()
  for (const part of ['"rt_both","CONNECT"', '["rt_both","rt_more"', '["rt_both","rt_app"'])
    assert(both.includes(part), `${part} in ${both}`)
  await client.query(`begin; drop table of_both; revoke rt_both from rt_app; do $$ begin
    execute format('revoke all on database %I from rt_both', current_database()); drop role rt_more; end $$; drop role rt_both; commit`)
  assert(!(await told()).includes('rt_both'))
})

test('unsupported role changes in a function are rejected and rolled back', async () => {
  await client.query('create role rt_tenant')
  const refused = async (block: string): Promise<unknown> => {
    const error: unknown = await client.query(`do $$ begin ${block}; end $$`).catch((thrown: unknown) => thrown)
    return fieldsOf(error).code
  }
  assert.equal(await refused('alter role rt_tenant rename to rt_renamed'), '0A000')
  assert.equal(await refused('alter role allwrite nologin'), '0A000')
  assert.equal(await refused("alter role all set session_replication_role = 'replica'"), '0A000')
  assert.equal((await told()).includes('rt_renamed'), false)
})

test('a session that sets allwrite.unjournaled itself loses no writes', async () => {
  await client.query('create table spoken (id int)')
  await client.query("set allwrite.unjournaled = 'on'")
  await client.query('insert into spoken select 1 from pg_class limit 1')
  await client.query('do $$ begin insert into spoken values (2); end $$')
  const other = await cluster.connect(3)
  await other.query("set allwrite.consistency = 'cluster'")
  assert.equal((await other.query('select from spoken')).rowCount, 2)
  await other.end()
})

test('a new role, password or database is effective on every node as soon as its command returns', async () => {
  const elsewhere = async (password: string): Promise<unknown> => {
    const url = new URL(cluster.nodes[1]?.url ?? '')
    const session = new Client({
      host: url.hostname,
      port: Number(url.port),
      user: 'rt_new',
      password,
      database: 'rt_new',
    })
    await session.connect()
    return session.end()
  }
  await client.query(`create role rt_new login password 'p0'`)
  await client.query('create database rt_new owner rt_new')
  for (let i = 0; i < 4; i++) {
    await elsewhere(`p${i}`)
    await client.query(`alter role rt_new password 'p${i + 1}'`)
    await assert.rejects(elsewhere(`p${i}`), { code: '28P01' })
  }
  await client.query('drop database rt_new')
  await client.query('drop role rt_new')
  await assert.rejects(elsewhere('p4'), { code: '28P01' })
})
