import { deepEqual, throws } from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { rejectedSettings, restrictedValues } from './allowed.ts'
import { settingsFor } from './configure.ts'
import { parseSettings } from './file.ts'

const GiB = 1024 ** 3
const valuesFor = (memory: number, nodes: number): string[] => settingsFor({ memory, nodes }).map(({ value }) => value)

test('a machine’s memory is divided among its nodes, within limits', () => {
  deepEqual(valuesFor(64 * GiB, 1), ['8192MB', '49152MB', '1024MB'])
  deepEqual(valuesFor(16 * GiB, 4), ['1024MB', '3072MB', '128MB'])
  deepEqual(valuesFor(GiB, 4), ['128MB', '192MB', '64MB'])
})

test('the user’s file is read as PostgreSQL reads it', () => {
  const text = `
# memory
Shared_Buffers = 2GB   # of 16
work_mem 64MB
\tlog_line_prefix='%m ''%u'' # ' # quoted
shared_preload_libraries = 'pg_stat_statements, auto_explain'
pg_stat_statements.track = all
enable_seqscan=off
random_page_cost = 1.1
vacuum_cost_delay=.5ms
`
  deepEqual(
    parseSettings(text, 'x').map(({ name, value }) => `${name}|${value}`),
    [
      'shared_buffers|2GB',
      'work_mem|64MB',
      "log_line_prefix|'%m ''%u'' # '",
      "shared_preload_libraries|'pg_stat_statements, auto_explain'",
      'pg_stat_statements.track|all',
      'enable_seqscan|off',
      'random_page_cost|1.1',
      'vacuum_cost_delay|.5ms',
    ],
  )
})

test('every invalid line is reported with the reason', () => {
  const text = `work_mem = 4MB
wal_level = minimal
include 'more.conf'
just words here
shared_preload_libraries = 'pg_stat_statements,pg_cron'
timezone = 'UTC
work_mem = "4MB"
random_page_cost =`
  throws(() => parseSettings(text, '/data/postgresql.conf'), {
    code: 'configuration',
    message: 'configuration file "/data/postgresql.conf" contains errors',
    detail: `line 2: "wal_level" cannot be set: replication between the nodes depends on it
line 3: "include" cannot be set: Allwrite manages the files and processes of its servers
line 4: it is not "name = value"
line 5: library "pg_cron" cannot be loaded (allowed libraries: pg_stat_statements, auto_explain, pg_prewarm, pgaudit)
line 6: it is not "name = value"
line 7: it is not "name = value"
line 8: it is not "name = value"`,
  })
})

test('a value that would break replication is rejected with the reason', () => {
  for (const [accepted, rejected] of [
    ["output_plugin_libraries = 'wal2json, pgoutput'", "output_plugin_libraries = 'wal2json, my_pgoutput'"],
    ["lc_messages = 'en_US.UTF-8'", "lc_messages = 'de_DE.UTF-8'"],
    ['standard_conforming_strings = on', 'standard_conforming_strings = off'],
    ["client_encoding = 'UTF8'", 'client_encoding = SJIS'],
    ['max_worker_processes = 0', 'max_worker_processes = 0x10'],
  ] as const) {
    deepEqual(parseSettings(accepted, 'x').length, 1)
    throws(() => parseSettings(rejected, 'x'), { detail: /^line 1: "\w+" must / }, rejected)
  }
})

test('the reference lists every rejected setting', () => {
  const reference = readFileSync(new URL('../../../docs/reference.md', import.meta.url), 'utf8')
  const names = [...Object.values(rejectedSettings).flat(), ...Object.keys(restrictedValues)]
  deepEqual(
    names.filter((name) => !reference.includes(`\`${name}\``)),
    [],
  )
})
