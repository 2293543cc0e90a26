/**
 * The session in which the SQL applier runs. It tracks the settings that affect rows, and resets any that user code may
 * have left behind.
 *
 * @module
 */
import type pg from 'pg'
import { applyPreamble } from '../../catalog/ddl.ts'
import { rowSettings } from '../../catalog/sql/value-settings.ts'
import { defaultOriginSession, type OriginSession, type Settings } from './steps.ts'

/** A read-only default from ALTER DATABASE … SET must not block the sweep. */
const sessionSettings = 'SET default_transaction_read_only = off'
const restoreSettings = `RESET ALL; ${sessionSettings}`

/**
 * The planner chooses the plan with the fewest disabled nodes, whatever it costs. A bitmap scan or a TID scan needs a value
 * from the list of rows, so with only these the list is the outer side of a nested loop.
 */
const plannerSql = (byIndex: boolean): string =>
  [
    ...['nestloop', 'bitmapscan', 'tidscan'].map((node) => `SET LOCAL enable_${node} = on`),
    ...['hashjoin', 'mergejoin', 'seqscan', 'indexscan'].map((node) => `SET LOCAL enable_${node} = ${!byIndex}`),
  ].join('; ')

export interface ApplySession {
  /** Begins a transaction with the default apply settings. @param last statements to run in the same round trip */
  begin(first: string, ...last: readonly string[]): Promise<void>
  /**
   * Ends the transaction and resets any settings that user code left. @param statements the final statements, sent in
   * one round trip
   */
  end(...statements: readonly string[]): Promise<pg.QueryResult | pg.QueryResult[]>
  /** Declares the origin session that wrote the following changes, and adopts its search_path. */
  follow(origin: OriginSession): Promise<void>
  /** True if the origin session had the default settings. */
  readonly followsUsual: boolean
  /** The settings in which the origin session differs from the defaults. */
  readonly originSettings: Settings
  /** Switches to the origin session's settings. */
  useOriginSettings(): Promise<void>
  /** Notes that DDL has run. It may have created an object that a setting names, so the settings must be set again. */
  noteDdl(): void
  /** Switches to the default settings, under which rows are compared as text. */
  useDefaultSettings(): Promise<void>
  /** Switches to the default search_path, under which the stream names objects, or back to the origin session's. */
  useDefaultPath(wanted: boolean): Promise<void>
  /**
   * Makes a multi-row change look up its rows one by one, in the order of its list. A change stream then has the origin's
   * order (ADR 120). Also, a table scan per statement would get slower as the table grows.
   */
  joinByIndex(wanted: boolean): Promise<void>
  /** Notes that code of ordinary roles is about to run. It may change settings, even beyond the transaction. */
  taint(): void
  /** Resets such settings within the transaction. */
  untaint(): Promise<void>
}

/** Sets `wanted` for the transaction. The other built-in settings in `inForce` return to their defaults. */
const switchSettings = async (client: pg.Client, inForce: Settings, wanted: Settings): Promise<void> => {
  const usual = Object.entries(rowSettings).filter(([name]) => name in inForce)
  await client.query(
    'SELECT allwrite.adopt_setting(name, value, true) FROM pg_catalog.json_each_text($1::pg_catalog.json) AS s (name, value)',
    [JSON.stringify({ ...Object.fromEntries(usual), ...wanted })],
  )
}

const customSettingsOf = (settings: Settings): Settings => {
  const custom = Object.entries(settings).filter(([name]) => !(name in rowSettings))
  return custom.length === 0 ? defaultOriginSession.settings : Object.fromEntries(custom)
}

export const openApplySession = async (client: pg.Client): Promise<ApplySession> => {
  await client.query(sessionSettings)
  let path = defaultOriginSession.path
  let originPath = path
  let originSettings = defaultOriginSession.settings
  /** They stay in force for a search, because the planner evaluates and caches the constant parts of an index. */
  let customSettings = defaultOriginSession.settings
  let inForce = defaultOriginSession.settings
  let byIndex = false
  let tainted = false

  const use = async (wanted: Settings): Promise<void> => {
    if (wanted === inForce) return
    await switchSettings(client, inForce, wanted)
    inForce = wanted
  }

  const usePath = async (wanted: string): Promise<void> => {
    if (wanted === path) return
    await client.query(`SELECT pg_catalog.set_config('search_path', $1, true)`, [wanted])
    path = wanted
  }

  const begin = async (first: string, ...last: readonly string[]): Promise<void> => {
    await client.query([first, ...applyPreamble, ...last].join('; '))
    ;({ path, settings: inForce } = defaultOriginSession)
    byIndex = false
  }

  const untaint = async (): Promise<void> => {
    if (tainted) await begin(restoreSettings)
    tainted = false
  }

  return {
    begin,
    async end(...statements) {
      const answer = await client.query([...statements, ...(tainted ? [restoreSettings] : [])].join('; '))
      tainted = false
      return answer
    },
    async follow(session) {
      await untaint()
      originSettings = session.settings
      customSettings = customSettingsOf(originSettings)
      originPath = session.path
      await usePath(originPath)
    },
    useDefaultPath: (wanted) => usePath(wanted ? defaultOriginSession.path : originPath),
    get followsUsual() {
      return originSettings === defaultOriginSession.settings
    },
    get originSettings() {
      return originSettings
    },
    useOriginSettings: () => use(originSettings),
    noteDdl() {
      if (inForce !== defaultOriginSession.settings) inForce = { ...inForce }
    },
    useDefaultSettings: () => use(customSettings),
    async joinByIndex(wanted) {
      if (wanted === byIndex) return
      await client.query(plannerSql(wanted))
      byIndex = wanted
    },
    taint: () => void (tainted = true),
    untaint,
  }
}
