/**
 * How a machine learns that it was removed while it was down or partitioned. etcd rejects its certificate, so it cannot read the registry;
 * it asks the links of the other machines instead. It then deletes itself from its own copy of the registry, which makes the refusal permanent.
 *
 * The cluster's safety does not depend on this check: the other machines reject a removed machine whether or not it knows.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { listOf, tryParseAs, wholeNumber } from '../../core/json-schema.ts'
import { isRevokedBy, readPartingText } from '../../link/client.ts'
import { readClusterFile, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { readLaterGeneration, readLineage, supersededError } from '../data-dir/lineage-file.ts'
import { relationOfPeer } from './survey.ts'
import type { ProbeResult } from './probe.ts'
import { addressKey } from './address.ts'
import type { Epoch } from '../model/epochs.ts'
import { machineName, readCredentials } from './credentials.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import { readRegistry } from '../data-dir/registry-file.ts'

/** An unreachable machine delays a start by this long, ms. */
const answerMsMax = 2_000

/** Returns true if `registry` no longer lists `machine`. A cluster on one machine has neither. */
export const isRemoved = (registry: Registry | undefined, machine: number | undefined): boolean =>
  registry !== undefined && machine !== undefined && !registry.machines.some((entry) => entry.machine === machine)

/** Returns the error with which a removed machine refuses to run. */
export const removedError = ({ dir, file }: Pick<ClusterDir, 'dir' | 'file'>): AllwriteError =>
  new AllwriteError('configuration', `this machine (${machineName(file.machine ?? 0)}) was removed from the cluster`, {
    detail: `Its certificate and join tokens are revoked, and the data in "${dir}" is no longer updated.`,
    hint: 'To add this host again, run "allwrite token" on a machine of the cluster, then run the printed command here with an empty data directory. With a peer list, start it again.',
  })

/** Returns {@link removedError} if the directory records that its machine was removed. */
export const recordedRemoval = (dir: string): AllwriteError | undefined => {
  const file = readClusterFile(dir)
  return file !== undefined && isRemoved(readRegistry(dir), file.machine) ? removedError({ dir, file }) : undefined
}

/** Returns the error with which the directory's machine refuses to run, if it was removed or superseded. */
export const recordedExclusion = (dir: string): AllwriteError | undefined => {
  const later = readLaterGeneration(dir)
  return later === undefined ? recordedRemoval(dir) : supersededError(later)
}

const epochsSchema: v.GenericSchema<string, readonly Epoch[]> = v.pipe(
  v.string(),
  v.parseJson(),
  listOf(
    v.object({
      number: wholeNumber,
      region: v.string(),
      machine: wholeNumber,
      after: wholeNumber,
      identity: v.string(),
      survivingNodes: v.exactOptional(listOf(wholeNumber)),
    }),
  ),
)

export interface RevocationQuery {
  readonly dir: string
  readonly machine: number
  /** This machine's copy, which may be outdated. */
  readonly registry: Registry
  /** The answers of the other machines to a probe. */
  readonly probed: Promise<ReadonlyMap<string, ProbeResult>>
}

/** Returns the peer's epochs as JSON, if it reports the removal. */
type Question = (query: RevocationQuery, peer: MachineEntry) => Promise<string | undefined>

const askWithCertificate: Question = async ({ dir }, { machine, host, port }) => {
  const [link, credentials] = [{ name: machineName(machine), host, port }, readCredentials(dir)]
  if (!(await isRevokedBy(link, credentials, answerMsMax))) return undefined
  return readPartingText(link, credentials, answerMsMax)
}

/** After a rotation, neither side trusts the other's certificate, but both still have the secret of the peer list. */
const askWithSecret: Question = async ({ dir, machine, registry, probed }, peer) => {
  const state = (await probed).get(addressKey(peer))
  if (state?.kind !== 'member') return undefined
  const isSame = relationOfPeer(state, { lineage: readLineage(dir), registry }) === 'same'
  return isSame && state.removed.includes(machine) ? state.epochs : undefined
}

/**
 * Asks `others` whether they have removed this machine. If one has, returns the longest list of epochs that they report, which
 * is empty if the cluster has no regions.
 */
export const askForRevocation = async (
  query: RevocationQuery,
  others: readonly MachineEntry[],
): Promise<readonly Epoch[] | undefined> => {
  const answers = await Promise.all(
    others.flatMap((peer) => [askWithCertificate(query, peer), askWithSecret(query, peer)]),
  )
  return answers
    .filter((text) => text !== undefined)
    .map((text) => tryParseAs(epochsSchema, text) ?? [])
    .toSorted((one, other) => other.length - one.length)[0]
}
