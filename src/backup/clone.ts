/**
 * Creates the first node of a new cluster from the current state of a running cluster.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { dirname } from 'node:path'
import { assert } from '../core/errors.ts'
import { nodeName } from '../core/ids.ts'
import { createProgressReporter, describeTransfer } from '../core/progress.ts'
import { withAgentPassword } from '../core/secrets.ts'
import type { Donor } from '../node/join/donor.ts'
import { connectAsAgent, queryOf } from '../node/server/server.ts'
import { takeBaseBackup } from '../postgres/index.ts'
import { copyLiveNode, type CopiedData, type LiveCopyOptions } from './live-copy.ts'
import { initializeNode, type NewNodeOptions } from './new-node.ts'
import { canReflink, reflinkDataDirectory } from './reflink.ts'

export interface CloneOptions extends LiveCopyOptions {
  readonly dataDirOf: (node: number) => string
  /** The rate limit for reading from a donor if reflinks are not available, bytes per second. */
  readonly copyRate: number
}

/** @throws AllwriteError unavailable if no node can be copied now, and any error of `initializeNode` */
export const cloneNode = (options: NewNodeOptions, cluster: CloneOptions): Promise<void> =>
  copyLiveNode(
    cluster,
    (donor) => copyData(options, cluster, donor),
    ({ position, certificationLog, ...copy }) =>
      initializeNode(options, {
        copy: { ...copy, position },
        to: position,
        back: cluster.past,
        certificationLog,
        entries: (from, to) => cluster.journal.read(from, { to, signal: options.signal }),
      }),
  )

const copyData = async (
  { dataDir, journalDir, fsync, signal, onProgress }: NewNodeOptions,
  cluster: CloneOptions,
  donor: Donor,
): Promise<CopiedData<undefined>> => {
  // Remove the remains of an earlier attempt.
  for (const path of [dataDir, journalDir]) rmSync(path, { recursive: true, force: true })
  const name = nodeName(donor.node)
  const source = cluster.dataDirOf(donor.node)
  if (await canReflink(source, dirname(dataDir))) {
    onProgress(`copying ${name} with reflinks`)
    const peer = cluster.nodes.find(({ node }) => node === donor.node)
    assert(peer !== undefined, 'a donor is one of the nodes')
    const connection = {
      socketDir: peer.runtimeDir,
      database: cluster.database,
      name: 'clone',
      onLost: () => undefined,
    }
    const client = await withAgentPassword(cluster.secrets(), (agentPassword) =>
      connectAsAgent({ ...connection, agentPassword }),
    )
    try {
      await reflinkDataDirectory({ source, target: dataDir, fsync, query: queryOf(client), signal })
    } finally {
      await client.end()
    }
  } else {
    onProgress(`copying ${name} in full: this file system does not support reflinks`)
    await takeBaseBackup({
      socket: await donor.replication(signal),
      target: dataDir,
      fsync,
      rateBytesMax: cluster.copyRate,
      label: 'allwrite clone',
      onProgress: createProgressReporter({ now: cluster.wallClock, onProgress }, describeTransfer(`copying ${name}`)),
      signal,
    })
  }
  return { data: undefined, end: await donor.position() }
}
