/**
 * The pool's settings. Names follow RDS Proxy ("ConnectionPoolConfiguration" and IdleClientTimeout in its
 * API reference), so that they are familiar to its users.
 *
 * @module
 */
import { parseDurationMs } from '../../core/duration.ts'
import { AllwriteError } from '../../core/errors.ts'
import { parseRouting, readsValues, routingValues } from '../../core/routing.ts'
import { isConflictPattern } from './conflicts/conflict.ts'

export interface PoolSettings {
  /** The maximum number of connections per node, as a percentage of {@link nodeConnectionsMax}. */
  readonly MaxConnectionsPercent: number
  /**
   * The maximum number of idle connections per node, as a percentage of {@link nodeConnectionsMax}. Defaults to half of
   * MaxConnectionsPercent. Unless it is lower than that, the connections that clients keep do not count.
   */
  readonly MaxIdleConnectionsPercent: number
  /** How long a client waits for a connection, seconds. */
  readonly ConnectionBorrowTimeout: number
  /** A client that sends no request for this many seconds is disconnected, unless it holds a lock or listens. 0 disables the timeout. */
  readonly IdleClientTimeout: number
  /** `EXCLUDE_VARIABLE_SETS`: a setting whose name is not known does not pin its session. It is reset for the next client. */
  readonly SessionPinningFilters: readonly string[]
  /** SQL to run on every new connection before a client uses it. May be empty. */
  readonly InitQuery: string
  /** A node's session limit, to which the percentages refer. */
  readonly nodeConnectionsMax: number
  /**
   * If true, transactions survive the failure of their node when that is safe. This costs one row change per write
   * transaction (ADR 29). If false, a transaction in progress ends with 57P01, and an unanswered COMMIT with 08007.
   */
  readonly replay: boolean
  /**
   * The clients whose conflicts (40001) are hidden by a transparent replay, as `role@database` patterns. Either part
   * can be `*`. Requires `replay`.
   */
  readonly maskConflicts: readonly string[]
  /** The value of `allwrite.routing` for the sessions that have not set it. */
  readonly routing: string
  /** The same for `allwrite.reads`. */
  readonly reads: string
  /** If true, a `balanced` session that loses a conflict continues on the write node for a while (ADR 44). */
  readonly conflictBalancing: boolean
  /** If true, expensive transactions wait while their node is saturated (ADR 100). */
  readonly admissionControl: boolean
  /** If this many are waiting, further ones are refused. */
  readonly admissionQueueMax: number
}

/** The options of a pool that can be replaced while it runs. */
export interface PoolConfig {
  readonly settings?: Partial<PoolSettings>
  /** If true, clients without TLS are rejected. */
  readonly requiresTls?: boolean
  /** If true, only the members of `rds_iam` can log in. */
  readonly requiresToken?: boolean
}

export const defaultSettings: PoolSettings = {
  MaxConnectionsPercent: 100,
  MaxIdleConnectionsPercent: 50,
  ConnectionBorrowTimeout: 120,
  IdleClientTimeout: 0,
  SessionPinningFilters: [],
  InitQuery: '',
  nodeConnectionsMax: 100,
  replay: true,
  maskConflicts: ['*@*'],
  routing: 'database',
  reads: 'write_node',
  conflictBalancing: true,
  admissionControl: true,
  admissionQueueMax: 5_000,
}

/** The only filter that RDS Proxy supports. */
export const excludeVariableSets = 'EXCLUDE_VARIABLE_SETS'

/** Applies defaults and checks the same bounds as RDS Proxy. @throws AllwriteError configuration */
export function validatePoolSettings(wanted: Partial<PoolSettings>): PoolSettings {
  const { MaxConnectionsPercent = defaultSettings.MaxConnectionsPercent } = wanted
  const settings = { ...defaultSettings, MaxIdleConnectionsPercent: Math.floor(MaxConnectionsPercent / 2), ...wanted }
  const within = (name: keyof PoolSettings, min: number, max: number): void => {
    const value = settings[name]
    if (typeof value !== 'number' || !Number.isFinite(value) || value < min || value > max)
      throw new AllwriteError('configuration', `${name} must be a number between ${min} and ${max}`)
  }
  within('MaxConnectionsPercent', 1, 100)
  within('MaxIdleConnectionsPercent', 0, settings.MaxConnectionsPercent)
  within('ConnectionBorrowTimeout', 0, 300)
  within('IdleClientTimeout', 0, 28_800)
  within('nodeConnectionsMax', 1, 100_000)
  within('admissionQueueMax', 0, 100_000)
  for (const name of ['replay', 'conflictBalancing', 'admissionControl'] as const)
    if (typeof settings[name] !== 'boolean') throw new AllwriteError('configuration', `${name} must be on or off`)
  for (const filter of settings.SessionPinningFilters) {
    if (filter !== excludeVariableSets)
      throw new AllwriteError('configuration', `unknown session pinning filter "${filter}"`, {
        hint: `The only supported filter is ${excludeVariableSets}.`,
      })
  }
  if (parseRouting(settings.routing) === undefined)
    throw new AllwriteError('configuration', `invalid value "${settings.routing}" of routing`, {
      hint: `Available values: ${routingValues.join(', ')}.`,
    })
  if (!readsValues.includes(settings.reads))
    throw new AllwriteError('configuration', `invalid value "${settings.reads}" of reads`, {
      hint: `Available values: ${readsValues.join(', ')}.`,
    })
  for (const pattern of settings.maskConflicts) {
    if (!isConflictPattern(pattern))
      throw new AllwriteError('configuration', `invalid entry "${pattern}" of maskConflicts`, {
        hint: 'Use ROLE@DATABASE, where * matches any name.',
      })
  }
  return settings
}

/** The settings of a running pool. A setting can be changed if the pool reads it on every use. */
export type RunningSettings = { -readonly [Name in keyof PoolSettings]: PoolSettings[Name] }

/** `replay` cannot change, because a connection's commits are counted from its first statement or not at all. */
export const isChangeable = (name: keyof PoolSettings): boolean => name !== 'replay'

export const isSettingName = (name: string): name is keyof PoolSettings => Object.hasOwn(defaultSettings, name)

/** Formats a value as SHOW CONFIG displays it and {@link setFromText} parses it. */
export const settingText = (value: PoolSettings[keyof PoolSettings]): string =>
  Array.isArray(value) ? value.join(',') : typeof value === 'boolean' ? (value ? 'on' : 'off') : String(value)

/**
 * Parses a setting. The name is case-insensitive, and lists are comma-separated. {@link validatePoolSettings} validates the
 * value.
 * @throws AllwriteError configuration if there is no such setting
 */
export function settingFromText(name: string, text: string): readonly [name: keyof PoolSettings, value: unknown] {
  const known = Object.keys(defaultSettings).find((one) => one.toLowerCase() === name.toLowerCase())
  if (known === undefined || !isSettingName(known))
    throw new AllwriteError('configuration', `unrecognized pool setting "${name}"`, {
      hint: `Available settings: ${Object.keys(defaultSettings).join(', ')}.`,
    })
  const standard = defaultSettings[known]
  if (known.endsWith('Timeout') && /^\s*\d.*[a-z]\s*$/i.test(text)) return [known, parseDurationMs(text) / 1000]
  if (typeof standard === 'number') return [known, numberOf(text)]
  if (typeof standard === 'boolean') return [known, text === 'on' || (text !== 'off' && text)]
  return [known, typeof standard === 'string' ? text : text.split(',').filter((part) => part !== '')]
}

/** Changes a setting of a running pool. @throws AllwriteError configuration; the settings are then unchanged */
export function setFromText(settings: RunningSettings, name: string, text: string): void {
  const [known, value] = settingFromText(name, text)
  if (!isChangeable(known))
    throw new AllwriteError('configuration', `setting "${known}" cannot be changed while the pool is running`, {
      hint: 'Set it when you start the endpoint.',
    })
  Object.assign(settings, validatePoolSettings({ ...settings, [known]: value }))
}

/** Returns NaN for invalid input, which the later validation rejects. */
const numberOf = (text: string): number => (text.trim() === '' ? Number.NaN : Number(text))

/** Returns the maximum number of connections per node. */
export const connectionsMax = (settings: PoolSettings): number =>
  Math.max(1, Math.floor((settings.nodeConnectionsMax * settings.MaxConnectionsPercent) / 100))

/** Returns the maximum number of idle connections per node. */
export const idleConnectionsMax = (settings: PoolSettings): number =>
  Math.floor((settings.nodeConnectionsMax * settings.MaxIdleConnectionsPercent) / 100)

/** Returns false if the operator has asked for few idle connections. Clients then always share them. */
export const keepsBackends = (settings: PoolSettings): boolean =>
  settings.MaxIdleConnectionsPercent >= Math.floor(settings.MaxConnectionsPercent / 2)
