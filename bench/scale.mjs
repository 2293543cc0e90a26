#!/usr/bin/env node
/**
 * Runs commands at one and at ten times a size, on two nodes and on one PostgreSQL server. Prints the time of each, and the longest
 * wait of clients that meanwhile write another table on every node.
 *
 *   npm run build && node bench/scale.mjs [--only index,rename] [--rows 100000] [--tables 200] [--savepoints 2000] [--commands 50]
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { connectTo } from '../dist/testing/cluster-client.js'
import { startCluster } from '../dist/testing/cluster.js'
import { startPlainServer } from '../dist/testing/plain-server.js'

const { values: options } = parseArgs({
  options: {
    only: { type: 'string' },
    rows: { type: 'string', default: '100000' },
    tables: { type: 'string', default: '200' },
    savepoints: { type: 'string', default: '2000' },
    commands: { type: 'string', default: '50' },
  },
})

const tenantSql = (number) =>
  [`create schema t${number}`]
    .concat(Array.from({ length: 10 }, (_, i) => `create table t${number}.x${i} (id bigserial primary key, note text)`))
    .join(';')

const loopSql = (count, ...formats) =>
  `do $$ begin for i in 1 .. ${count} loop ${formats.map((text) => `execute format('${text}', i);`).join(' ')} end loop; end $$`

/** For each unit of size: the statements that grow the database from one size to another, and the commands to measure. */
const scenarios = {
  rows: {
    grow: (_, rows) => [
      'drop table if exists big',
      `create table big as select g as id, g as n, md5(g::text) as v from generate_series(1, ${rows}) g`,
      `alter table big add constraint hex check (v ~ '^[0-9a-f]+$') not valid`,
    ],
    commands: () => ({
      rewrite: 'alter table big alter n type bigint',
      'primary-key': 'alter table big add primary key (id)',
      index: 'create index on big (v)',
      'concurrent-index': 'create index concurrently on big (v)',
      validate: 'alter table big validate constraint hex',
    }),
  },
  tables: {
    grow: (from, tables) => [
      ...Array.from({ length: (tables - from) / 10 }, (_, i) => tenantSql(from / 10 + i)),
      'drop table if exists small, renamed; drop schema if exists added; create table small (id serial primary key)',
    ],
    commands: () => ({
      'add-column': 'alter table small add n int',
      rename: 'alter table small rename to renamed',
      'sequence-owner': 'alter sequence small_id_seq owner to current_user',
      'concurrent-index': 'create index concurrently on renamed (n)',
      grant: 'grant select on renamed to public',
      'create-schema': 'create schema added',
      'create-function': `create or replace function one() returns int language sql as 'select 1'`,
    }),
  },
  commands: {
    grow: () => [],
    commands: (count) => ({
      'create-tables': loopSql(count, `create table made_${count}_%s (id serial primary key)`),
      'create-and-fill': loopSql(
        count,
        `create table filled_${count}_%s (id int primary key)`,
        `insert into filled_${count}_%s values (1)`,
      ),
    }),
  },
  savepoints: {
    grow: () => ['drop table if exists imported; create table imported (id int primary key)'],
    commands: (rows) => ({
      import: `do $$ begin for i in 1 .. ${rows} loop
        begin insert into imported values (i); exception when unique_violation then null; end; end loop; end $$`,
    }),
  },
}

/** Connects to a system, whose first URL runs the commands. */
const open = async (urls) => {
  const client = await connectTo(urls[0])
  await client.query(`create table till (id int primary key, n int); insert into till values (0, 0), (1, 0)`)
  await delay(1000)
  const tills = await Promise.all(urls.map((url) => connectTo(url)))
  const write = (till, id) => till.query('update till set n = n + 1 where id = $1', [id])
  /** A write returns only after its node has applied all earlier commands. */
  const settle = () => Promise.all(tills.map(write))
  return {
    async run(statements) {
      for (const sql of statements) await client.query(sql)
      await settle()
    },
    async measure(sql) {
      const state = { isOver: false, waitMs: 0 }
      const writing = tills.map(async (till, id) => {
        for (let isLast = false; !isLast; await delay(20)) {
          isLast = state.isOver
          const began = performance.now()
          await write(till, id)
          state.waitMs = Math.max(state.waitMs, performance.now() - began)
        }
      })
      const began = performance.now()
      await client.query(sql)
      const ms = performance.now() - began
      state.isOver = true
      await Promise.all(writing)
      return { ms, waitMs: state.waitMs }
    },
    close: () => Promise.all([client, ...tills].map((one) => one.end())),
  }
}

const isWanted = (name) => options.only?.split(',').includes(name) ?? true

const server = await startPlainServer()
const cluster = await startCluster({ nodes: 2 })
try {
  const [plain, ours] = [await open([server.url]), await open([cluster.urlOf(1), cluster.urlOf(2)])]
  console.log(
    '| command | size | PostgreSQL, ms | Allwrite, ms | longest wait of another client, ms |\n|---|---|---|---|---|',
  )
  for (const [unit, { grow, commands }] of Object.entries(scenarios)) {
    if (!Object.keys(commands(0)).some(isWanted)) continue
    const base = Number(options[unit])
    for (const [from, size] of [
      [0, base],
      [base, 10 * base],
    ]) {
      for (const system of [plain, ours]) await system.run(grow(from, size))
      for (const [name, sql] of Object.entries(commands(size))) {
        const [control, result] = [await plain.measure(sql), await ours.measure(sql)]
        const figures = [control.ms, result.ms, result.waitMs].map((ms) => ms.toFixed(0))
        if (isWanted(name)) console.log(`| ${name} | ${size} ${unit} | ${figures.join(' | ')} |`)
      }
    }
  }
  await Promise.all([plain.close(), ours.close()])
} finally {
  await cluster[Symbol.asyncDispose]()
  await server[Symbol.asyncDispose]()
}
