/**
 * Combines the machines' reports into the status of the configuration. Pure.
 *
 * @module
 */
import { fileNames, revisionOf, unstoredNames } from '../model/settings.ts'
import type { ConfigurationStatus, FileName, SettingsReport, StoredSettings, UnstoredName } from '../model/settings.ts'

export interface MachineView {
  /** Such as `m1`. */
  readonly name: string
  readonly nodes: readonly number[]
  /** Undefined if the machine does not respond. */
  readonly report: SettingsReport | undefined
}

type Reported = SettingsReport & { readonly name: string }

export function configurationStatus(stored: StoredSettings, machines: readonly MachineView[]): ConfigurationStatus {
  // A report about another revision says nothing about this one.
  const current = machines.flatMap(({ name, report }): readonly Reported[] =>
    report?.revision === revisionOf(stored) ? [{ ...report, name }] : [],
  )
  const unknown = machines.filter(({ report }) => report === undefined)
  const pendingRestart = current.flatMap((report) => report.pendingRestart).toSorted((one, other) => one - other)
  const blocker = unknown.find(({ nodes }) => nodes.some((node) => node === stored.restartingNode))
  const differences = fileNames.flatMap((file) => {
    const warning =
      stored[file] === undefined ? describeDifference(file, current, applyHint) : describeEdits(file, current)
    return warning === undefined ? [] : [{ file, warning }]
  })
  return {
    stored: fileNames.filter((file) => stored[file] !== undefined),
    differing: differences.map(({ file }) => file),
    pendingMachines: machines
      .filter(({ name, report }) => report !== undefined && !current.some((one) => one.name === name && one.isApplied))
      .map(({ name }) => name),
    pendingRestart: pendingRestart.map((node) => `n${node}`),
    unknownMachines: unknown.map(({ name }) => name),
    errors: [
      ...current.flatMap(({ name, errors }) => errors.map((error) => `${name}: ${error}`)),
      ...(blocker !== undefined && pendingRestart.length > 0
        ? [`the rolling restart waits until ${blocker.name} returns or is removed, because it was restarting a node`]
        : []),
    ],
    warnings: [
      ...differences.map(({ warning }) => warning),
      ...unstoredNames.flatMap((file) => describeDifference(file, current, copyHint) ?? []),
    ],
  }
}

const namesOf = (reports: readonly Reported[]): string => reports.map(({ name }) => name).join(', ')

const applyHint = '"allwrite config apply" installs one file on all'
const copyHint = 'copy one file to all, and run "allwrite reload" on each'

function describeDifference(file: FileName | UnstoredName, all: readonly Reported[], hint: string): string | undefined {
  const reports = all.filter(({ files }) => files[file] !== undefined)
  const fingerprints = [...new Set(reports.map(({ files }) => files[file]?.fingerprint))]
  if (fingerprints.length <= 1) return undefined
  const groups = fingerprints.map((one) => namesOf(reports.filter(({ files }) => files[file]?.fingerprint === one)))
  return `${file} differs between machines (${groups.join(' | ')}); ${hint}`
}

function describeEdits(file: FileName, reports: readonly Reported[]): string | undefined {
  const edited = reports.filter(({ files }) => files[file]?.isEdited)
  if (edited.length === 0) return undefined
  return `${file} on ${namesOf(edited)} differs from the cluster's; ${applyHint}`
}

/** Returns the lines that `allwrite status` prints as warnings. */
export const configurationWarnings = (status: ConfigurationStatus | undefined): readonly string[] =>
  status === undefined
    ? []
    : [
        ...status.warnings,
        ...status.errors,
        ...(status.pendingRestart.length > 0
          ? [`a change of postgresql.conf is waiting for the restart of ${status.pendingRestart.join(', ')}`]
          : []),
      ]
