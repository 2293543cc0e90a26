/** Tests tables whose definitions PostgreSQL would move to a TOAST table, where its decoder cannot read them. */
import assert from 'node:assert/strict'
import { hash } from 'node:crypto'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { waitForRowOnAllNodes } from '#testing/convergence.ts'
import { outcomeOf } from '#testing/errors.ts'
import { openSharedCluster, type SharedCluster } from '#testing/shared-cluster.ts'

let cluster: SharedCluster
let first: Client
let second: Client
before(async () => {
  cluster = await openSharedCluster()
  ;[first, second] = await Promise.all([cluster.connect(1), cluster.connect(2)])
  await first.query(`create function nothing() returns trigger language plpgsql as 'begin return new; end'`)
})
after(async () => {
  await Promise.all([first?.end(), second?.end()])
  await cluster?.[Symbol.asyncDispose]()
})

const codesOf = (count: number): string =>
  Array.from({ length: count }, (_, at) => `'${hash('md5', String(at)).slice(0, 8)}'`).join()

/** In each catalog, a small definition follows the large one. */
const definitions: Record<string, (table: string, codes: string) => string> = {
  check: (table, codes) => `alter table ${table} add constraint a check (code not in (${codes}))`,
  default: (table, codes) =>
    `alter table ${table} add a text[], alter a set default array[${codes}], add b int default 1`,
  policy: (table, codes) => `alter table ${table} enable row level security;
    create policy a on ${table} using (code not in (${codes})); create policy b on ${table} using (true)`,
  rule: (table, codes) => `create rule a as on delete to ${table} where old.code in (${codes}) do instead nothing;
    create rule b as on update to ${table} do also nothing`,
  trigger: (table, codes) =>
    `create trigger a before insert on ${table} for each row when (new.code in (${codes})) execute function nothing()`,
  trigger_call: (table, codes) =>
    `create trigger a before insert on ${table} for each row execute function nothing(${codes}, ${codes.toUpperCase()})`,
  filter: (
    table,
    codes,
  ) => `create publication a_${table} for table ${table} where (code not in (${codes})) with (publish = 'insert');
    create publication b_${table} for table ${table} with (publish = 'insert')`,
}

for (const [kind, define] of Object.entries(definitions)) {
  test(`a table with a large ${kind} accepts rows on every node`, { skip: needsCluster }, async () => {
    const table = `large_${kind}`
    await first.query(`create table ${table} (id int primary key, code text);
      ${define(table, codesOf(250))}; insert into ${table} values (1, 'a')`)
    await waitForRowOnAllNodes(cluster, `select 1 from ${table}`)
    await second.query(`insert into ${table} values (2, 'b')`)
    await waitForRowOnAllNodes(cluster, `select 1 from ${table} having count(*) = 2`)
  })

  test(`a ${kind} that exceeds a page is rejected, unless its table is temporary`, { skip: needsCluster }, async () => {
    const table = `huge_${kind}`
    const definition = define(table, codesOf(1_500))
    await first.query(`create table ${table} (id int primary key, code text)`)
    assert.equal(await outcomeOf(first.query(definition)), '54000')
    await first.query(`insert into ${table} values (1, 'a')`)
    if (kind === 'filter') return
    await first.query(`create temp table ${table} (id int primary key, code text)`)
    await first.query(definition)
  })
}
