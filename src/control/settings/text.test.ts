import { deepEqual, equal, notEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { parseSettings } from '../../postgres/index.ts'
import { describeChanges, fingerprintOf, restartKeyOf, withSetting } from './text.ts'

test('setting a value replaces all lines of that setting, and keeps the other lines', () => {
  const text = '# memory\nwork_mem = 1MB\njit = off # slow\nWORK_MEM 2MB'
  equal(withSetting(text, 'Work_Mem', '8MB'), "# memory\njit = off # slow\nwork_mem = '8MB'")
  equal(withSetting(text, 'work_mem', null), '# memory\njit = off # slow')
  equal(withSetting(text, 'timezone', "'UTC'"), `${text}\ntimezone = 'UTC'\n`)
  equal(withSetting('', 'jit', 'off'), "jit = 'off'\n")
})

test('setting the current value, or removing an absent setting, changes nothing', () => {
  const text = 'work_mem = 2MB # enough\n'
  equal(withSetting(text, 'work_mem', '2MB'), text)
  equal(withSetting(text, 'jit', null), text)
})

test('a value with quotes or line breaks cannot become another setting', () => {
  const settings = parseSettings(withSetting('', 'log_line_prefix', String.raw`it's $& # \ `), 'test')
  deepEqual(settings, [{ name: 'log_line_prefix', value: String.raw`'it''s $& # \\ '`, line: 1 }])
  throws(() => withSetting('', 'jit', 'off\nwork_mem = 1MB'), /control character/)
  for (const name of ['wal_level', 'auto_explain.x = 1\njit', ''])
    throws(() => withSetting('', name, null), /cannot be set/, name)
})

test('files differ only if their meaning does', () => {
  const settings = (text: string): string => fingerprintOf('postgresql.conf', text)
  equal(settings("jit = on\nwork_mem = '1MB'\njit off"), settings('# tuned\nwork_mem=1MB\njit = off\n'))
  notEqual(settings('jit = on\njit = off'), settings('jit = off\njit = on'))
  const rules = (...lines: readonly string[]): string => fingerprintOf('pg_hba.conf', lines.join('\n'))
  const [reject, accept] = ['host all eve all reject', 'host all all all scram-sha-256']
  equal(rules(reject, accept), rules('# no guests', reject.replaceAll(' ', '\t'), accept))
  notEqual(rules(reject, accept), rules(accept, reject))
})

test('only the settings that PostgreSQL reads at start-up need a restart', () => {
  const key = (text: string): string => restartKeyOf(parseSettings(text, 'test'))
  equal(key('shared_buffers = 1GB'), key("work_mem = 1MB\nshared_buffers = '1GB'"))
  for (const text of ['shared_buffers = 1GB', 'pg_stat_statements.max = 100']) notEqual(key(text), key(''), text)
})

test('the description of a change names the previous values', () => {
  deepEqual(describeChanges('jit = on\nwork_mem = 1MB\ngeqo = on', 'work_mem = 2MB\ngeqo = on'), [
    "jit changes from 'on' to the default",
    "work_mem changes from '1MB' to '2MB'",
  ])
})
