/**
 * Keeps the meaning of a prepared statement's literals on another backend (wire/pgwire/parse-settings.ts). The pool records the settings at the
 * client's Parse, and applies them around its own. It adds only SHOW and SET LOCAL to the client's batch, which take no snapshot.
 *
 * @module
 */
import { mayHaveLiteral, parseSettingNames, type ParseSettings } from '../../../wire/pgwire/parse-settings.ts'
import { quoteString } from '../../../core/quote.ts'
import { bindPlain, close, execute, flush, parse } from '../../../wire/pgwire/messages.ts'
import { emptyResponse, type InternalResponse } from '../messages/responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { isAnalyzedAtParse } from '../statements/parse-tree.ts'

const hiddenName = 'allwrite.setting'
const pathAt = parseSettingNames.indexOf('search_path')

/** Returns false if the settings do not affect the Parse. Some such commands must be alone in their batch. */
export const dependsOnSettings = (sql: string): boolean => mayHaveLiteral(sql) && isAnalyzedAtParse(sql)

/** Valid only if the running transaction has not changed the settings. */
export const sessionSettingsOf = ({ reported, backend }: ServerConnection): ParseSettings =>
  parseSettingNames.map((name) => reported.get(name) ?? backend.applied.get(name))

/** Adds a hidden command to the open batch. An error can leave its statement behind. */
function send({ exchange }: ServerConnection, sql: string, response: InternalResponse): void {
  exchange.hiddenCommands++
  exchange.send('close', close('S', hiddenName), response)
  exchange.send('parse', parse(hiddenName, sql), response)
  exchange.send('bind', bindPlain(hiddenName, hiddenName), response)
  exchange.send('execute', execute(hiddenName), response)
  exchange.send('close', close('P', hiddenName), response)
}

/**
 * Waits for the hidden commands. The agent sends its reports ahead, so no message of the client may be sent before that.
 * @throws ConnectionLost
 */
export function finishHidden(server: ServerConnection, response: InternalResponse): Promise<InternalResponse> {
  const answer = server.exchange.request('close', close('S', hiddenName), response)
  server.exchange.send('flush', flush)
  server.flush()
  return answer
}

/** Asks the server for its current settings. They are undefined if the batch has failed. @throws ConnectionLost */
export async function showSettings(
  server: ServerConnection,
): Promise<{ readonly settings: ParseSettings | undefined; readonly error: Buffer | undefined }> {
  const response = emptyResponse()
  for (const name of parseSettingNames) send(server, `SHOW ${name}`, response)
  const { rows, errorFrame } = await finishHidden(server, response)
  const isComplete = errorFrame === undefined && rows.length === parseSettingNames.length
  return { settings: isComplete ? rows.map(([value]) => value ?? '') : undefined, error: errorFrame }
}

/** Returns the settings for a new copy. After DDL or under another `search_path`, PostgreSQL analyzes a statement again. */
export function settingsForCopy(
  original: ParseSettings,
  current: ParseSettings,
  hasSchemaChanged: boolean,
): ParseSettings {
  return hasSchemaChanged || original[pathAt] !== current[pathAt] ? current : original
}

/** Adds the commands that change the settings until the transaction ends. */
export function switchSettings(
  server: ServerConnection,
  from: ParseSettings,
  to: ParseSettings,
  response: InternalResponse,
): void {
  // No other session may keep a statement that is prepared now.
  server.backend.statements.settingsMayChange()
  for (const [at, name] of parseSettingNames.entries()) {
    const value = to[at]
    if (value !== from[at])
      send(server, `SET LOCAL ${name} TO ${value === undefined ? 'DEFAULT' : quoteString(value)}`, response)
  }
}
