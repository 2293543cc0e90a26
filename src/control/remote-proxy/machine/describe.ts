/**
 * Builds what a machine tells its remote proxies.
 *
 * @module
 */
import { parseStrictJson } from '../../../aws/strict-json.ts'
import { proxyKeys } from '../../../login/proxy-token.ts'
import type { ClusterView } from '../../../proxy/index.ts'
import { readTextFile } from '../../../wire/text-file.ts'
import { keysJson } from '../../processes/proxy-config.ts'
import { pathsOf } from '../../data-dir/cluster-dir.ts'
import { fieldsOf } from '../../json.ts'
import type { Lineage } from '../../model/lineage.ts'
import { readLocalText } from '../../settings/local-files.ts'
import type { LiveClusterParts } from '../../cluster-parts.ts'
import type { LoginConfig, Report } from '../protocol.ts'

export function reportOf(parts: LiveClusterParts, lineage: Lineage, view: ClusterView, isUp: boolean): Report {
  const { machines, members } = parts.machines.registry.now()
  return {
    lineage,
    machine: parts.cluster.file.machine ?? 0,
    isUp,
    livePeers: parts.machines.others.filter(({ isLive }) => isLive).length,
    lostPeers: parts.machines.others.filter(({ isLost }) => isLost).map(({ entry }) => entry.machine),
    clockMs: Date.now(),
    machines: machines.map(({ machine, host, port, zone }) => {
      const nodes = members.filter((member) => member.machine === machine).map(({ node }) => node)
      return { machine, host, port, zone, nodes }
    }),
    view,
  }
}

/** Returns the part of aws.json that logins need. The rest can contain secrets. If the file is invalid, no AWS identity can log in. */
async function readAwsIdentities(path: string): Promise<string | null> {
  try {
    const { account, identities } = fieldsOf(parseStrictJson((await readTextFile(path)) ?? '', path))
    return JSON.stringify({ account, identities })
  } catch {
    return null
  }
}

/** @throws AllwriteError configuration if a file is unreadable */
export async function readLoginConfig({ cluster, machines }: LiveClusterParts): Promise<LoginConfig> {
  const { root, aws } = pathsOf(cluster.dir)
  const stored = machines.registry.now().settings?.['pg_hba.conf']?.text
  const files = {
    'pg_hba.conf': stored ?? (await readLocalText(cluster.dir, 'pg_hba.conf')),
    'root.crt': (await readTextFile(root)) ?? null,
    'aws.json': await readAwsIdentities(aws),
  }
  return { files, pool: machines.rds.stored?.pool.settings ?? {}, keys: keysJson(proxyKeys(() => cluster.secrets)) }
}
