/**
 * At cluster version 5, machines and remote proxies may run release 0.5.0. It rejects a pg_hba.conf that has host names, or methods
 * other than `scram-sha-256` and `reject`.
 *
 * @module
 */
import { clusterVersions } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import type { HbaRule } from '../../wire/hba/rules.ts'

export const defaultHbaOfVersion5 = 'host all all all scram-sha-256\n'

export const knowsAllRules = (version: number | undefined): boolean => version !== clusterVersions['0.5.0']

/** @throws AllwriteError unsupported */
export function requireKnownRules(rules: readonly HbaRule[], version: number): void {
  const rule = rules.find(
    ({ method, hostName }) => hostName !== undefined || (method !== 'scram-sha-256' && method !== 'reject'),
  )
  if (rule === undefined || knowsAllRules(version)) return
  throw new AllwriteError(
    'unsupported',
    `line ${rule.line} of pg_hba.conf requires cluster version ${clusterVersions['0.6.0']}`,
    {
      detail: 'Release 0.5.0 supports neither host names nor the methods md5, cert and ldap.',
      hint: 'Upgrade all machines, and let the cluster version rise.',
    },
  )
}
