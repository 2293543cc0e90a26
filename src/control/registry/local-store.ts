/**
 * Stores the registry of a machine that is the whole cluster. Its parts are in the files from which the machine starts:
 *
 * - `cluster.json` has the nodes and the cluster version, and `version-hold` the hold.
 * - Until the cluster is opened to other machines, each document is in `NAME.json`. From then on, all are in `machines.json`.
 * - A pause and a rise of the version end with the supervisor, which keeps the pause in its operator state.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { machinePorts } from '../config/options.ts'
import { storedVersionOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { hasHoldFile, writeHoldFile } from '../data-dir/hold-file.ts'
import { readRegistry, writeRegistry } from '../data-dir/registry-file.ts'
import { readJson, writeJson } from '../json.ts'
import type { Registry } from '../model/registry.ts'

const documentNames = ['rds', 'settings', 'proxyTokens', 'rotation'] as const
type Documents = Pick<Registry, (typeof documentNames)[number]>

const pathOf = (dir: string, name: keyof Documents): string => join(dir, `${name}.json`)

/** They are not validated, because only Allwrite writes them. */
const readDocumentFiles = (dir: string, names: readonly (keyof Documents)[] = documentNames): Documents =>
  Object.fromEntries(names.map((name) => [name, readJson(pathOf(dir, name))]).filter(([, document]) => document))

/** Returns the documents that a machine has last known, whether or not its supervisor is running. */
export const readDocuments = (dir: string): Documents => readRegistry(dir) ?? readDocumentFiles(dir)

/** A rotation can have begun before the cluster was opened. Returns the contents of `machines.json` with its record. */
export function adoptRotationFile(dir: string, stored: Registry): Registry {
  const { rotation } = readDocumentFiles(dir, ['rotation'])
  if (rotation === undefined) return stored
  writeRegistry(dir, { ...stored, rotation })
  rmSync(pathOf(dir, 'rotation'))
  return { ...stored, rotation }
}

export class LocalStore {
  readonly #cluster: OpenClusterDir
  #documents: Documents
  #isPaused: boolean
  #rising: NonNullable<Registry['clusterVersion']>['rising']

  constructor(cluster: OpenClusterDir, isPaused: boolean) {
    this.#cluster = cluster
    this.#documents = cluster.file.machine === undefined ? readDocumentFiles(cluster.dir) : {}
    this.#isPaused = isPaused
  }

  /** @param stored the contents of `machines.json`, if the cluster has been opened */
  read(stored: Registry | undefined): Registry {
    const { dir, file } = this.#cluster
    const { machine = 1, members, nextNode } = file
    const current = storedVersionOf(file)
    const rising = (this.#rising?.target ?? 0) > current ? this.#rising : undefined
    return {
      ...(stored ?? this.#unopened()),
      members: members.map((node) => ({ node, machine })),
      nextNode,
      paused: this.#isPaused,
      clusterVersion: { current, ...(rising && { rising }), ...(hasHoldFile(dir) && { isHeld: true }) },
    }
  }

  /** The machine has neither an ID nor an address yet. */
  #unopened(): Registry {
    const { basePort, region } = this.#cluster.file
    const entry = { machine: 1, id: '', host: '', ...machinePorts(basePort), ...(region !== undefined && { region }) }
    return { version: 1, machines: [entry], members: [], nextMachine: 2, nextNode: 0, ...this.#documents }
  }

  /**
   * Stores the parts that have files of their own, and returns the contents of `machines.json`. A node becomes a member only with
   * its directory (`addMember`), and only the operator's command ends a hold.
   */
  write(next: Registry): Registry {
    const cluster = this.#cluster
    const { dir, file } = cluster
    if (next.nextNode > file.nextNode && next.machines.length === 1) cluster.change({ nextNode: next.nextNode })
    if (next.clusterVersion?.isHeld && !hasHoldFile(dir)) writeHoldFile(dir)
    for (const name of file.machine === undefined ? documentNames : []) {
      const document = next[name]
      if (document === this.#documents[name]) continue
      if (document === undefined) rmSync(pathOf(dir, name), { force: true })
      else writeJson(pathOf(dir, name), document)
      const { [name]: _, ...others } = this.#documents
      this.#documents = { ...others, ...(document && { [name]: document }) }
    }
    this.#isPaused = next.paused === true
    this.#rising = next.clusterVersion?.rising
    return { ...next, clusterVersion: { current: storedVersionOf(file) } }
  }
}
