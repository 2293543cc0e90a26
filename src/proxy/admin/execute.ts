/**
 * Builds the admin console's response to each command, without the final ReadyForQuery. Has no side effects except
 * through `Controls`.
 *
 * @module
 */
import { AllwriteError, cancelledError } from '../../core/errors.ts'
import { noticeResponse } from '../../wire/pgwire/errors.ts'
import { commandComplete, dataRow, rowDescription } from '../../wire/pgwire/messages.ts'
import { parseCommand, type Action } from './command.ts'
import type { Controls, Snapshot } from './snapshot.ts'
import { adminName, emulatedVersion, tables, type Table } from './tables.ts'

/** PgBouncer uses this SQLSTATE for all console errors. */
const consoleError = (message: string, hint?: string): AllwriteError => new AllwriteError('protocol', message, { hint })

const notSupported = (message: string, hint: string): AllwriteError =>
  new AllwriteError('unsupported', message, { hint })

/** Settings that some clients set or show in every session, including on the console. The values match PgBouncer's. */
const sessionSettings: ReadonlyMap<string, string> = new Map([
  ['client_encoding', 'UTF-8'],
  ['default_transaction_isolation', 'read committed'],
  ['standard_conforming_strings', 'on'],
  ['datestyle', 'ISO'],
  ['timezone', 'GMT'],
  ['extra_float_digits', '2'],
])

/** The parameters that a console client receives at login. */
export const consoleParameters: ReadonlyMap<string, string> = new Map([
  ['server_version', `${emulatedVersion}/bouncer`],
  ['client_encoding', 'UTF8'],
  ['server_encoding', 'UTF8'],
  ['DateStyle', 'ISO'],
  ['TimeZone', 'GMT'],
  ['standard_conforming_strings', 'on'],
  ['is_superuser', 'on'],
])

/**
 * Runs a command and returns its response messages.
 * @param signal aborts if the client cancels the command or disconnects
 * @throws AllwriteError the error to send to the client
 */
export async function executeCommand(
  text: string,
  controls: Controls,
  signal: AbortSignal,
): Promise<readonly Buffer[]> {
  const command = parseCommand(text)
  if (command === undefined) throw invalidCommand(text)
  if (command.kind === 'show') return show(command.what, text, await controls.snapshot())
  if (command.kind === 'set') {
    if (sessionSettings.has(command.name.toLowerCase())) return [notice('SET ignored'), commandComplete('SET')]
    await controls.set(command.name, command.value)
    return [commandComplete(`SET ${command.name}=${command.value}`)]
  }
  const { action, argument } = command
  const said = await act(action, argument, text, controls, signal)
  return [...said, commandComplete(action.toUpperCase())]
}

const invalidCommand = (text: string): AllwriteError => consoleError(`invalid command '${text}', use SHOW HELP;`)

const notice = (message: string, detail?: string): Buffer =>
  noticeResponse({ severity: 'NOTICE', sqlState: '00000', message, ...(detail === undefined ? {} : { detail }) })

// --- SHOW ---

const help = `
\tSHOW HELP|CONFIG|DATABASES|POOLS|CLIENTS|SERVERS|USERS|VERSION
\tSHOW PINS|CONFLICTS
\tSHOW PEERS|PEER_POOLS
\tSHOW SOCKETS|ACTIVE_SOCKETS|LISTS|MEM|STATE
\tSHOW DNS_HOSTS|DNS_ZONES
\tSHOW STATS|STATS_TOTALS|STATS_AVERAGES|TOTALS
\tSET key = arg
\tRELOAD
\tPAUSE [<db>]
\tRESUME [<db>]
\tDISABLE <db>
\tENABLE <db>
\tRECONNECT [<db>]
\tKILL [<db>]
\tKILL_CLIENT <client_id>
\tWAIT_CLOSE [<db>]`

function show(what: string, text: string, snapshot: Snapshot): readonly Buffer[] {
  const setting = sessionSettings.get(what)
  if (setting !== undefined) return answerOf(oneText(what, setting), snapshot)
  if (what === 'help') return [notice('Console usage', help), commandComplete('SHOW')]
  if (what === 'fds')
    throw notSupported(
      'SHOW FDS is not supported',
      'The console does not expose file descriptors or passwords. Use SHOW SOCKETS to list the connections.',
    )
  const table = tables.get(what)
  if (table === undefined) throw invalidCommand(text)
  return answerOf(table, snapshot)
}

const oneText = (name: string, value: string): Table => ({
  columns: [{ name, type: 25, size: -1 }],
  rows: () => [[value]],
})

const answerOf = ({ columns, rows }: Table, snapshot: Snapshot): readonly Buffer[] => [
  rowDescription(columns),
  ...rows(snapshot).map((row) => dataRow(row.map((cell) => (cell === null ? null : String(cell))))),
  commandComplete('SHOW'),
]

// --- commands ---

/** Executes an action and returns the notices to send. */
async function act(
  action: Action,
  argument: string,
  text: string,
  controls: Controls,
  signal: AbortSignal,
): Promise<readonly Buffer[]> {
  const database = argument === '' ? undefined : argument
  switch (action) {
    case 'pause': {
      await mayNotBePaused(controls)
      await controls.pause(notAdmin('pause', database), signal)
      // A cancel request undoes the pause. A disconnect leaves it in effect, as in PgBouncer.
      if (isCancelled(signal)) {
        await controls.resume(database)
        throw cancelledError()
      }
      return []
    }
    case 'resume': {
      if (!(await controls.resume(database))) throw notPaused(database)
      return []
    }
    case 'kill': {
      await mayNotBePaused(controls)
      await controls.kill(notAdmin('kill', database))
      return []
    }
    case 'kill_client': {
      if (!/^(?:0x[0-9a-f]+|\d+)$/i.test(argument)) throw consoleError('invalid client pointer supplied')
      if (!(await controls.killClient(Number(argument)))) throw consoleError('client not found')
      return []
    }
    case 'reconnect': {
      await controls.reconnect(notAdmin('reconnect', database))
      return []
    }
    case 'wait_close': {
      if (database === adminName) throw consoleError(`cannot wait in admin db: ${database}`)
      await controls.reconnected(database, signal)
      if (isCancelled(signal)) throw cancelledError()
      return []
    }
    case 'disable':
    case 'enable': {
      if (database === undefined) throw consoleError('a database is required')
      await controls[action](notAdmin(action, database) ?? database)
      return []
    }
    case 'reload': {
      if (database !== undefined) throw invalidCommand(text)
      await controls.reload()
      return []
    }
    case 'suspend':
      throw notSupported('SUSPEND is not supported', 'Use PAUSE to make new transactions wait.')
    case 'shutdown':
      throw notSupported(
        'SHUTDOWN is not supported',
        'To stop the endpoint, run "allwrite stop" or send SIGTERM to "allwrite proxy".',
      )
    default:
      return action satisfies never
  }
}

/** The abort reason of a command that a cancel request interrupted. */
export const cancelReason = 'cancel request'
const isCancelled = ({ aborted, reason }: AbortSignal): boolean => aborted && reason === cancelReason

async function mayNotBePaused(controls: Controls): Promise<void> {
  if ((await controls.snapshot()).paused) throw consoleError('already suspended/paused')
}

function notAdmin(action: Action, database: string | undefined): string | undefined {
  if (database === adminName) throw consoleError(`cannot ${action} admin db: ${database}`)
  return database
}

const notPaused = (database: string | undefined): AllwriteError =>
  database === undefined
    ? consoleError(
        'pooler is not paused/suspended',
        'If the cluster was paused with "allwrite pause", run "allwrite resume".',
      )
    : consoleError(`database ${database} is not paused`)
