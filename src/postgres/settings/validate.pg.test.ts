import { deepEqual, rejects } from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { locateBinaries } from '../binaries.ts'
import { rejectionReasonOf, requiresRestart } from './allowed.ts'
import { parseSettings } from './file.ts'
import { validateSettings } from './validate.ts'

const validate = async (text: string): Promise<void> =>
  validateSettings(parseSettings(text, 'user.conf'), 'user.conf', await locateBinaries())

test('ordinary settings are allowed', () =>
  validate(`timezone = 'Europe/Berlin'
    statement_timeout = 30s
    log_connections = on
    max_connections = 300
    shared_buffers = 64MB
    temp_file_limit = 1GB
    max_worker_processes = 16
    tcp_keepalives_idle = 30
    search_path = 'app, public'
    app.tenant = 'none'
    shared_preload_libraries = ''`))

test('PostgreSQL rejects invalid values, and the error names the user’s line', async () => {
  const cases = [
    ['shared_buffers = 1gb', /^line 3: invalid value for parameter "shared_buffers": "1gb"\nHINT: .*"GB"/],
    ["timezone = 'Mars/Olympus'", /^line 3: invalid value for parameter "TimeZone"/],
    ["cron.timezone = 'Mars/Olympus'", /^line 3: invalid value for parameter "TimeZone"/],
    ['work_mem = 1kB', /^line 3: .* outside the valid range/],
    ['enable_magic = on', /^line 3: unrecognized configuration parameter "enable_magic"$/],
    ['random_page_cost = 1.1x', /^line 3: syntax error/],
  ] as const
  for (const [line, detail] of cases)
    await rejects(validate(`# comment\n\n${line}\n`), { code: 'configuration', detail }, line)
})

test('a change of an allowed setting restarts the nodes exactly if PostgreSQL reads it only at start-up', async () => {
  const { postgres, env } = await locateBinaries()
  const settings = execFileSync(postgres, ['--describe-config'], { encoding: 'utf8', env: { LC_ALL: 'C', ...env } })
    .trimEnd()
    .split('\n')
    .map((line) => line.toLowerCase().split('\t'))
    .filter(([name = '']) => rejectionReasonOf(name) === undefined)
  const wrong = settings.filter(([name = '', context]) => requiresRestart(name) !== (context === 'postmaster'))
  deepEqual([settings.length > 200, wrong], [true, []])
})
