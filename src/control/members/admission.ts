/**
 * The protocol by which a machine joins the cluster: its request and the response. The machine's directory is complete
 * once `cluster.json` is written. Until then, repeating the command starts over and yields the same numbers.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { addAbortSignal } from 'node:stream'
import { newestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { formatEtcdAddress, parseEtcdAddress } from '../../journal/etcd/address.ts'
import { connectAsGuest, type Address } from '../../link/guest.ts'
import type { CertificateWithKey } from '../../trust/certificates.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'
import {
  makeClusterDir,
  ownEtcd,
  pathsOf,
  readClusterFile,
  setMachineAside,
  writeClusterFile,
  type ClusterFile,
  type Secrets,
} from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { readJson, writeJson } from '../json.ts'
import { jsonLine } from '../ipc/json-lines.ts'
import type { LineError } from '../ipc/line-server.ts'
import { defaults, machinePorts } from '../config/options.ts'
import { recordOf, requiredVersion } from '../model/version-record.ts'
import { issueMachineCertificate } from './credentials.ts'
import { serviceNames } from './link-config.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import { writeRegistry } from '../data-dir/registry-file.ts'
import { parseTokenFingerprint } from './token.ts'
import { relationOf, type Lineage } from '../model/lineage.ts'
import { readLaterGeneration, recordLaterGeneration, writeLineage } from '../data-dir/lineage-file.ts'

export interface JoinRequest extends Omit<MachineEntry, 'machine'> {
  readonly token: string
  /** The number of nodes that the machine requests. */
  readonly nodes: number
  /** The highest cluster version that the machine's release supports. */
  readonly versionMax: number
}

/** The response to a join request. It contains everything that a machine of the cluster needs. */
export interface Admission {
  readonly machine: number
  readonly registry: Registry
  readonly authority: CertificateWithKey
  /** Absent if the admitting machine's journal has not started yet. */
  readonly lineage?: Lineage | undefined
  readonly secrets: Secrets
  readonly basePort: number
  /**
   * The address of the journal's etcd, or `own` if the machines run it. `journalFiles` holds the contents of its TLS
   * files. It is empty if the machine starts as a follower.
   */
  readonly journal: string
  readonly journalFiles: Readonly<Record<string, string>>
  /** The user's configuration files for all nodes, such as `pg_hba.conf`, base64-encoded. */
  readonly files: Readonly<Record<string, string>>
}

export interface JoinOptions {
  readonly dir: string
  readonly address: Address
  readonly token: string
  /**
   * The address at which other machines reach this one. If undefined, the local address of the join connection is used.
   */
  readonly host: string | undefined
  readonly nodes: number
  readonly zone: string | undefined
  /** If undefined, the machine joins the primary region. */
  readonly region?: string | undefined
  readonly basePort: number | undefined
  /** True if the token is sealed with the secret of a peer list. */
  readonly isDeclared?: boolean
  readonly signal?: AbortSignal
}

/**
 * Joins the cluster and sets up `dir` as the new machine's directory.
 * @returns false if `dir` already belongs to a machine of a cluster
 * @throws AllwriteError with the error text that the cluster returned
 */
export const joinCluster = async (requested: JoinOptions, onProgress: ProgressCallback): Promise<boolean> => {
  const dir = makeClusterDir(requested.dir)
  const later = readLaterGeneration(dir)
  const before = later === undefined ? readClusterFile(dir) : undefined
  if (before?.machine !== undefined) return false
  if (before !== undefined) {
    throw new AllwriteError('configuration', `"${dir}" already contains another cluster`, {
      hint: 'Choose another directory with --data. The new nodes copy their data from the cluster that they join.',
    })
  }
  const paths = pathsOf(dir)
  const idPath = join(paths.run, 'machine.json')
  const known = readJson(idPath)?.['id']
  const id = typeof known === 'string' ? known : randomUUID()
  writeJson(idPath, { id })
  const basePort = requested.basePort ?? defaults.basePort
  const stream = await connectAsGuest(requested.address, parseTokenFingerprint(requested.token), serviceNames.join)
  const host = requested.host ?? stream.localAddress ?? '127.0.0.1'
  const { token, nodes, zone, region } = requested
  const request: JoinRequest = {
    token,
    id,
    host,
    ...machinePorts(basePort),
    ...(requested.host === undefined && { isDetected: true }),
    ...(requested.isDeclared === true && { isDeclared: true }),
    ...(zone !== undefined && { zone }),
    ...(region !== undefined && { region }),
    nodes,
    versionMax: newestClusterVersion,
  }
  if (requested.signal !== undefined) addAbortSignal(requested.signal, stream)
  stream.write(jsonLine(request))
  let admission: Admission | undefined
  for await (const line of createInterface({ input: stream })) {
    const answer: { progress: string } | { ok: false; error: LineError } | ({ ok: true } & Admission) = JSON.parse(line)
    if ('progress' in answer) onProgress(answer.progress)
    else if (answer.ok) admission = answer
    else throw new AllwriteError('unavailable', answer.error.message, answer.error)
  }
  if (admission === undefined)
    throw new AllwriteError('unavailable', 'the cluster closed the connection before the join completed')
  if (later !== undefined) {
    // The cluster may have been recovered once more, from an earlier position.
    if (admission.lineage && relationOf(admission.lineage, later) === 'later')
      recordLaterGeneration(dir, admission.lineage)
    onProgress(
      `moved the data from before the recovery to "${setMachineAside(dir)}"; "allwrite lost" lists the commits that only it has`,
    )
  }
  await settle(dir, admission, { host, basePort })
  // A later join from this directory is that of another machine.
  rmSync(idPath)
  onProgress(`joined the cluster as machine m${admission.machine}`)
  return true
}

const settle = async (
  dir: string,
  { machine, registry, authority, lineage, secrets, journal, journalFiles, files }: Admission,
  own: { readonly host: string; readonly basePort: number },
): Promise<void> => {
  const paths = pathsOf(dir)
  await issueMachineCertificate(dir, machine, own.host, authority)
  for (const [name, text] of Object.entries(files))
    if (!existsSync(join(dir, name))) replaceFileSync(join(dir, name), Buffer.from(text, 'base64'))
  for (const [name, text] of Object.entries(journalFiles)) replaceFileSync(join(dir, 'tls', name), text)
  writeJson(paths.secret, secrets)
  writeRegistry(dir, registry)
  if (lineage !== undefined) writeLineage(dir, lineage)
  mkdirSync(paths.journal, { recursive: true, mode: 0o700 })
  const members = registry.members.filter((member) => member.machine === machine).map(({ node }) => node)
  const region = registry.machines.find((entry) => entry.machine === machine)?.region
  const file: ClusterFile = {
    clusterVersion: requiredVersion(recordOf(registry)),
    members,
    nextNode: registry.nextNode,
    basePort: own.basePort,
    fsync: true,
    ...(journal !== '' && {
      journal:
        journal === ownEtcd ? journal : formatEtcdAddress(parseEtcdAddress(journal), (name) => join(dir, 'tls', name)),
    }),
    machine,
    ...(region !== undefined && { region }),
  }
  writeClusterFile(dir, file)
}

/** Packages the address of an external etcd with its TLS files, because the file paths differ on another machine. */
export const portableJournal = (address: string): Pick<Admission, 'journal' | 'journalFiles'> => {
  const journalFiles: Record<string, string> = {}
  if (address === ownEtcd || address === '') return { journal: address, journalFiles }
  const journal = formatEtcdAddress(parseEtcdAddress(address), (path) => {
    const name = `etcd-${Object.keys(journalFiles).length}.pem`
    journalFiles[name] = readFileSync(path, 'utf8')
    return name
  })
  return { journal, journalFiles }
}

/** Reads the user's configuration files for {@link Admission.files}. */
export const readUserConfigFiles = (dir: string): Readonly<Record<string, string>> => {
  const { hba, settings, root, aws } = pathsOf(dir)
  const texts: Record<string, string> = {}
  for (const path of [hba, settings, root, aws])
    if (existsSync(path)) texts[path.slice(dir.length + 1)] = readFileSync(path, 'base64')
  return texts
}
