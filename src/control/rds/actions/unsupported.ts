/**
 * Builds the error for an action that the RDS API does not support. It names the alternative.
 *
 * @module
 */
import { isAllowedOnCluster } from '../../../aws/cluster-access.ts'
import type { Policy } from '../../../aws/policy.ts'
import { RdsError } from '../protocol/errors.ts'
import type { RdsRequest } from '../request.ts'
import { replacementHint } from '../terraform-guard.ts'

/** The first matching pattern applies. */
const alternatives: readonly (readonly [RegExp, string])[] = [
  [/^CreateDBCluster$/, 'Create a cluster with "allwrite up". Terraform can then import it.'],
  [/^DeleteDBCluster$/, `${replacementHint} To shut the cluster down, run "allwrite stop".`],
  [/^Restore.*ToPointInTime$/, 'Use "allwrite restore --time", or "allwrite clone" for a copy of the running cluster.'],
  [/^Restore.*FromS3$/, 'Load a dump with pg_restore.'],
  [/^Restore/, 'Use "allwrite restore".'],
  [/^(?:Start|Stop)DBInstance$/, 'Use "allwrite start" or "allwrite stop" with the name of the node.'],
  [/GlobalCluster/, 'Add a region with "allwrite join --region", and remove its machines with "allwrite remove".'],
  [/ReadReplica/, 'Every instance accepts reads and writes. Use CreateDBInstance.'],
  [/ProxyEndpoint/, 'Use CreateDBProxy or CreateDBClusterEndpoint.'],
  [/Export/, 'Use pg_dump, or aws_s3.query_export_to_s3().'],
  [/Snapshot|Backup/, 'Use CreateDBClusterSnapshot or "allwrite backup".'],
  [/Parameter|OptionGroup/, 'Use "allwrite config set".'],
  [/Role/, 'Write the policy for S3 and Lambda to aws.json in the data directory, and run "allwrite reload".'],
  [/Subnet|SecurityGroup/, 'Use --listen and pg_hba.conf.'],
  [/Certificate/, 'Use --tls-cert and --tls-key.'],
  [/LogFile/, 'Read agent.log and postgres.log in the directory of the node.'],
  [/Event|Recommendation/, 'Use /metrics on this port, or "allwrite console".'],
  [/BlueGreen/, 'Use "allwrite clone", or logical replication to a new cluster.'],
  [/EngineVersion|Maintenance/, 'Upgrade with "allwrite restart --all --pg-bin".'],
  [/Integration|ActivityStream/, 'Use logical replication for change data capture.'],
  [/HttpEndpoint/, 'There is no Data API. Use a PostgreSQL driver.'],
]

export function unsupportedAction(name: string, request: RdsRequest, policy: Policy): RdsError {
  const alternative =
    restoreCommand(request, policy) ??
    alternatives.find(([pattern]) => pattern.test(name))?.[1] ??
    'See "allwrite --help", and docs/rds-api.md for the supported actions.'
  return new RdsError('InvalidAction', `The action ${name} is not supported. ${alternative}`)
}

/** Returns the command that restores the snapshot that the request names, if the caller may see that snapshot. */
function restoreCommand(request: RdsRequest, policy: Policy): string | undefined {
  const wanted = request.parameters.optionalIdentifier('SnapshotIdentifier')
  const { id = '', backup, destination } = request.state.snapshots.find((record) => record.id === wanted) ?? {}
  const isVisible = isAllowedOnCluster(policy, 'rds:DescribeDBClusterSnapshots', request.arn('cluster-snapshot', id))
  return backup && isVisible
    ? `Use "allwrite restore --from ${destination} --position ${backup.position} --to DIR".`
    : undefined
}
