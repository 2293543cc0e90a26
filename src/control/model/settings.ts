/**
 * The stored form of the cluster-wide configuration, and the requests and reports that concern it.
 *
 * @module
 */
import * as v from 'valibot'
import { parseAs } from '../../core/json-schema.ts'

/** The rules come first, because PostgreSQL may take seconds to validate the settings. */
export const fileNames = ['pg_hba.conf', 'postgresql.conf'] as const
export type FileName = (typeof fileNames)[number]
export type PerFile<T> = { readonly [Name in FileName]?: T }

/** These files decide who may log in too. They are only compared, because aws.json can contain secrets. */
export const unstoredNames = ['root.crt', 'aws.json'] as const
export type UnstoredName = (typeof unstoredNames)[number]

export interface StoredFile {
  /** Random, and new for each change. A counter would not do, because a regional failover can lose changes. */
  readonly id: string
  readonly text: string
}

/** A file that is absent here is per machine. */
export interface StoredSettings extends PerFile<StoredFile> {
  /** The lock of the rolling restart: the only node that may restart. */
  readonly restartingNode?: number
}

/** Identifies the stored versions of both files. */
export const revisionOf = (stored: StoredSettings): string => fileNames.map((name) => stored[name]?.id).join()

export interface FileReport {
  /** Equal for files with the same meaning. */
  readonly fingerprint: string
  /** True if an operator has changed the file since the stored version was installed. */
  readonly isEdited: boolean
}

/** One machine's part of the status. */
export interface SettingsReport {
  /** The stored revision that the other fields refer to. */
  readonly revision: string
  /** True if the stored files are installed, and the running processes were told to reload them. */
  readonly isApplied: boolean
  readonly files: { readonly [Name in FileName | UnstoredName]?: FileReport }
  /** The nodes that must restart to use the stored settings. */
  readonly pendingRestart: readonly number[]
  /** The problems that keep the machine from applying the stored files. */
  readonly errors: readonly string[]
}

/** The member `configuration` of the cluster status. It covers the machines that respond. */
export interface ConfigurationStatus {
  /** The files that are stored for the cluster. */
  readonly stored: readonly FileName[]
  /** The files that differ between machines, or from the stored version. */
  readonly differing: readonly FileName[]
  /** The machines that have not reloaded the stored files yet. */
  readonly pendingMachines: readonly string[]
  readonly pendingRestart: readonly string[]
  /** The machines whose files are unknown, because they do not respond or are starting. */
  readonly unknownMachines: readonly string[]
  /** The problems that keep a change from being applied everywhere. */
  readonly errors: readonly string[]
  /** Describes the differences. */
  readonly warnings: readonly string[]
}

const textsSchema = v.object({
  'pg_hba.conf': v.exactOptional(v.string()),
  'postgresql.conf': v.exactOptional(v.string()),
})

const requestSchema = v.variant('action', [
  // Replaces whole files.
  v.object({ action: v.literal('apply'), texts: textsSchema }),
  // Changes single settings. A null value removes the setting.
  v.object({ action: v.literal('set'), values: v.array(v.tuple([v.string(), v.nullable(v.string())])) }),
  // From another machine: validates postgresql.conf with this machine's binaries and memory.
  v.object({ action: v.literal('check'), text: v.string() }),
])

export type SettingsRequest = v.InferOutput<typeof requestSchema>

/** @throws AllwriteError configuration */
export const parseSettingsRequest = (value: unknown): SettingsRequest =>
  parseAs(requestSchema, value, 'invalid configuration request')
