/**
 * Reads the version and the age of this machine's PostgreSQL servers. It uses files instead of SQL, because the API also
 * describes a stopped cluster.
 *
 * @module
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { locateBinaries, supportedMajor } from '../../postgres/binaries.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { readLastPgBin } from '../processes/node-slot.ts'
import type { RdsHost } from './host.ts'

export interface ServerFacts {
  /** For example `18.6`. A machine without a node knows only the major version. */
  readonly version: string
  /** The time of initdb. Every node is a copy of its result. */
  readonly createTime?: Date
}

/** Returns a reader that caches its result until a server starts or stops. */
export function createServerFactsReader(host: RdsHost): () => Promise<ServerFacts> {
  let cached: { readonly pids: string; readonly facts: Promise<ServerFacts> } | undefined
  return () => {
    const pids = String(host.commands.status().nodes.map(({ postgresPid }) => postgresPid))
    if (cached?.pids !== pids) cached = { pids, facts: readServerFacts(host) }
    return cached.facts
  }
}

async function readServerFacts({ cluster: { dir, file } }: RdsHost): Promise<ServerFacts> {
  for (const node of file.members) {
    try {
      const control = await readFile(join(pathsOf(dir).pgData(node), 'global', 'pg_control'))
      const { version } = await locateBinaries(readLastPgBin(dir, node))
      // The file starts with the system identifier, whose upper 32 bits are a Unix time (BootStrapXLOG in xlog.c).
      return { version, createTime: new Date(control.readUInt32LE(4) * 1000) }
    } catch {
      // The node is being rebuilt, or its binaries have been removed.
    }
  }
  return { version: String(supportedMajor) }
}
