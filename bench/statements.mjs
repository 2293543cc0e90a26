#!/usr/bin/env node
/**
 * Measures a single client's latency for typical application statements in a database with many tables. Compares one
 * PostgreSQL with the cluster endpoint and, with --than, with the cluster endpoint of another build.
 *
 *   npm run build && node bench/statements.mjs --tables 1000 --times 300 [--rounds 3 --than ../other/bin/allwrite]
 */
import { parseArgs } from 'node:util'
import { withClient } from '../dist/testing/client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { startPair } from '../dist/testing/pair.js'
import { median } from './median.mjs'

const { values: options } = parseArgs({
  options: {
    nodes: { type: 'string', default: '3' },
    tables: { type: 'string', default: '1000' },
    times: { type: 'string', default: '300' },
    rounds: { type: 'string', default: '1' },
    than: { type: 'string' },
  },
})
const times = Number(options.times)

const schema = `
  create table item (id serial primary key, n int not null default 0);
  create table stamped (id serial primary key, n int not null default 0, at timestamptz);
  create table line (id serial primary key, item int references item);
  create function stamp() returns trigger language plpgsql as 'begin new.at = now(); return new; end';
  create trigger stamp before update on stamped for each row execute function stamp();
  create function price(int) returns int language sql stable as 'select n from item where id = $1';
  insert into item (n) select 0 from generate_series(1, 1000);
  insert into stamped (n) select 0 from generate_series(1, 1000)`

const update = (id) => `update item set n = n + 1 where id = ${id}`

/** Each SQL string is one round trip. */
const workloads = {
  SELECT: (id) => [`select n from item where id = ${id}`],
  'SELECT of a function': (id) => [`select price(${id})`],
  UPDATE: (id) => [update(id)],
  'UPDATE with a trigger': (id) => [`update stamped set n = n + 1 where id = ${id}`],
  'INSERT with serial and foreign key': (id) => [`insert into line (item) values (${id}) returning id`],
  'block: FOR UPDATE, UPDATE': (id) => ['begin', `select from item where id = ${id} for update`, update(id), 'commit'],
  'block: SET LOCAL, UPDATE': (id) => ['begin', `set local app.tenant = '${id}'`, update(id), 'commit'],
  'block: SAVEPOINT, UPDATE': (id) => ['begin', 'savepoint s', update(id), 'release s', 'commit'],
  'block: ROLLBACK TO, UPDATE': (id) => ['begin', 'savepoint s', 'rollback to s', update(id), 'commit'],
}

const prepare = async (client) => {
  await client.query(schema)
  for (let from = 0; from < Number(options.tables); from += 100) {
    const tables = Array.from({ length: 100 }, (_, i) => `t${from + i}`)
    const columns = (name) => `id serial primary key, name text unique, parent int references ${name}`
    await client.query(tables.map((name) => `create table ${name} (${columns(name)})`).join(';'))
  }
}

const measure = async (client, textsOf) => {
  const ms = []
  for (let i = 0; i < times; i++) {
    const began = performance.now()
    for (const text of textsOf(1 + (i % 1000))) await client.query(text)
    ms.push(performance.now() - began)
  }
  return median(ms)
}

const nodes = Number(options.nodes)
const pair = await startPair({ nodes })
let other
try {
  if (options.than !== undefined) other = await startCluster({ nodes, bin: options.than })
  const urls = [pair.bare.url, pair.cluster.url, ...(other === undefined ? [] : [other.url])]
  for (const url of urls) await withClient(url, prepare)
  const results = Object.entries(workloads).map(([name, textsOf]) => ({ name, textsOf, ms: urls.map(() => []) }))
  for (let round = 0; round <= Number(options.rounds); round++) {
    for (const { textsOf, ms } of results)
      for (const [i, url] of urls.entries()) ms[i].push(await withClient(url, (client) => measure(client, textsOf)))
  }
  console.log(`medians, ms: PostgreSQL, Allwrite, ratio${other === undefined ? '' : ', other build, ratio to it'}`)
  for (const { name, ms } of results) {
    // The first round only warms up V8.
    const [bare, ours, theirs] = ms.map((rounds) => median(rounds.slice(1)))
    const figures = [bare, ours, ours / bare, ...(theirs === undefined ? [] : [theirs, ours / theirs])]
    console.log(name.padEnd(36) + figures.map((figure) => figure.toFixed(2)).join('\t'))
  }
} finally {
  await Promise.all([other?.[Symbol.asyncDispose](), pair[Symbol.asyncDispose]()])
}
