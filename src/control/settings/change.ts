/**
 * Validates a change on every machine that responds, and stores it by compare-and-swap. Concurrent changes therefore take
 * effect one after another, and identical ones take effect once.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { parseHba } from '../../wire/hba/rules.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { machineName } from '../members/credentials.ts'
import { requireKnownRules } from '../migrations/hba.ts'
import { storedOf, validateHere, type SettingsHost } from './host.ts'
import { readLocalText } from './local-files.ts'
import { fileNames, revisionOf } from '../model/settings.ts'
import type { FileName, PerFile, SettingsRequest, StoredFile, StoredSettings } from '../model/settings.ts'
import { changeField } from '../registry/registry-cache.ts'
import { describeChanges, withSetting } from './text.ts'

/** The limit on each file as JSON. Every machine reads the registry once a second, so it must stay small. */
const fileBytesMax = 48 * 1024
/** An attempt fails only if another change succeeds, so this many commands can run at once. */
const attemptsMax = 32

/**
 * @param differing returns the files that differ between machines, or from the stored version
 * @throws AllwriteError if the change is invalid or cannot be stored
 */
export async function changeSettings(
  host: SettingsHost,
  request: Exclude<SettingsRequest, { action: 'check' }>,
  differing: () => Promise<readonly FileName[]>,
  onProgress: ProgressCallback,
): Promise<void> {
  const { registry } = host.machines
  for (let attempt = 0; attempt < attemptsMax; attempt++) {
    const base = storedOf(host)
    const edited = await differing()
    const texts = request.action === 'apply' ? request.texts : await setValues(host, base, request.values, edited)
    const changed: { [Name in FileName]?: StoredFile } = {}
    for (const name of fileNames) {
      const text = texts[name]
      // A new ID makes every machine install the file again, which reverts edits.
      if (text === undefined || (text === base[name]?.text && !edited.includes(name))) continue
      await validate(host, name, text)
      changed[name] = { id: randomUUID(), text }
    }
    // This also runs if nothing has changed, because only the swap shows that `base` is current.
    const wanted = revisionOf({ ...base, ...changed })
    let isStored = false
    await changeField(registry, 'settings', (before: StoredSettings = {}) => {
      isStored = [revisionOf(base), wanted].includes(revisionOf(before))
      return isStored ? { ...before, ...changed } : before
    })
    if (isStored) return describe(base, changed).forEach(onProgress)
  }
  throw new AllwriteError('unavailable', 'other commands keep changing the configuration', { hint: 'Try again later.' })
}

/** Edits the stored postgresql.conf or, if there is none yet, this machine's. */
async function setValues(
  host: SettingsHost,
  base: StoredSettings,
  values: readonly (readonly [string, string | null])[],
  differing: readonly FileName[],
): Promise<PerFile<string>> {
  if (differing.includes('postgresql.conf')) {
    throw new AllwriteError(
      'configuration',
      'cannot change single settings while postgresql.conf differs on a machine',
      {
        detail: 'The change would replace that file. "allwrite status" names the machine.',
        hint: 'Choose the file for all machines with "allwrite config apply --postgresql-conf FILE".',
      },
    )
  }
  const before = base['postgresql.conf']?.text ?? (await readLocalText(host.cluster.dir, 'postgresql.conf'))
  return { 'postgresql.conf': values.reduce((text, [name, value]) => withSetting(text, name, value), before) }
}

async function validate(host: SettingsHost, name: FileName, text: string): Promise<void> {
  requireStorableSize(name, text)
  if (name === 'pg_hba.conf') return requireKnownRules(parseHba(text, name), host.machines.version.current)
  await validateHere(host, text)
  const checks = host.machines.others.map(async (other): Promise<void> => {
    if (other.settings === undefined) return
    // A machine that does not respond validates the file before it installs it.
    const result = await other.request({ command: 'config', config: { action: 'check', text } }).catch(() => undefined)
    if (result?.rejection === undefined) return
    const machine = machineName(other.entry.machine)
    throw new AllwriteError('configuration', `machine ${machine} cannot use the new settings`, {
      detail: result.rejection,
    })
  })
  await Promise.all(checks)
}

/** @throws AllwriteError configuration */
export function requireStorableSize(name: FileName, text: string): void {
  if (Buffer.byteLength(JSON.stringify(text)) <= fileBytesMax) return
  throw new AllwriteError('configuration', `a cluster-wide ${name} can have at most ${fileBytesMax / 1024} KiB`, {
    hint: 'Remove comments and unused lines.',
  })
}

/** Lists the previous values too, so that the operator can revert the change. */
function describe(base: StoredSettings, changed: PerFile<StoredFile>): readonly string[] {
  const names = Object.keys(changed)
  if (names.length === 0) return ['the configuration is unchanged']
  const [before, after] = [base['postgresql.conf'], changed['postgresql.conf']]
  return [
    `stored ${names.join(' and ')} for the cluster`,
    ...(before && after ? describeChanges(before.text, after.text) : []),
  ]
}
