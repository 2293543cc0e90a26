/**
 * The actions on cluster snapshots. A snapshot is a named base backup.
 *
 * @module
 */
import { isReachable, readBackups, removeBackup, requireDestination } from '../backups.ts'
import { ownMachine } from '../host.ts'
import { RdsError } from '../protocol/errors.ts'
import { listingParameters, pageOf } from '../protocol/listing.ts'
import { NamedList, type XmlFields } from '../protocol/xml.ts'
import { engine, onCluster, type Actions, type RdsRequest, type ResourceName } from '../request.ts'
import { emptyResource, type SnapshotRecord } from '../../model/rds-state.ts'
import { storeAttributes, tagListOf } from './attributes.ts'
import { requireClusterStatus } from './topology.ts'

const snapshotsMax = 100

const idParameter = 'DBClusterSnapshotIdentifier'
const idOf = ({ parameters }: RdsRequest): string => parameters.identifier(idParameter)
const onSnapshot = (request: RdsRequest): [ResourceName] => [['cluster-snapshot', idOf(request)]]

/** @throws RdsError */
export function findSnapshot(id: string, snapshots: readonly SnapshotRecord[]): SnapshotRecord {
  const found = snapshots.find((record) => record.id === id)
  if (found === undefined) throw new RdsError('DBClusterSnapshotNotFoundFault', `DBClusterSnapshot ${id} not found.`)
  return found
}

/** Marks snapshots as failed if their backup is gone, for example after `allwrite backup --keep`. */
async function verified({ host }: RdsRequest, records: readonly SnapshotRecord[]): Promise<readonly SnapshotRecord[]> {
  const isCheckable = (record: SnapshotRecord): boolean => record.backup !== undefined && isReachable(host, record)
  const backups = records.some(isCheckable) ? await readBackups(host) : []
  return records.map((record) =>
    isCheckable(record) && !backups.some(({ name }) => name === record.backup?.name)
      ? { ...record, hasFailed: true }
      : record,
  )
}

const statusOf = ({ hasFailed, backup }: SnapshotRecord): string =>
  hasFailed ? 'failed' : backup ? 'available' : 'creating'

const describe = (request: RdsRequest, record: SnapshotRecord): XmlFields => ({
  DBClusterSnapshotIdentifier: record.id,
  DBClusterSnapshotArn: request.arn('cluster-snapshot', record.id),
  DBClusterIdentifier: request.clusterName,
  DbClusterResourceId: request.clusterResourceId,
  Status: statusOf(record),
  PercentProgress: statusOf(record) === 'available' ? 100 : 0,
  SnapshotType: 'manual',
  SnapshotCreateTime: new Date(record.createdMs ?? 0),
  Engine: engine,
  EngineMode: 'provisioned',
  EngineVersion: request.server.version,
  MasterUsername: request.declared.MasterUsername,
  ClusterCreateTime: request.server.createTime,
  Port: request.basePort,
  StorageEncrypted: record.attributes['StorageEncrypted'],
  TagList: tagListOf(record),
})

export const snapshotActions: Actions = {
  CreateDBClusterSnapshot: {
    parameters: [idParameter, 'DBClusterIdentifier', 'Tags'],
    resources: (request) => [...onSnapshot(request), ...onCluster(request)],
    async run(request) {
      const { host, parameters } = request
      const record: SnapshotRecord = {
        ...emptyResource(),
        id: parameters.newIdentifier(idParameter),
        attributes: { StorageEncrypted: host.options.backupKeyFile !== undefined },
        createdMs: Date.now(),
        destination: requireDestination(host),
        machine: ownMachine(host),
      }
      storeAttributes(record, parameters)
      await request.change((draft) => {
        requireClusterStatus(request, draft)
        if (draft.snapshots.some(({ id }) => id === record.id))
          throw new RdsError('DBClusterSnapshotAlreadyExistsFault', `The snapshot ${record.id} already exists.`)
        if (draft.snapshots.length >= snapshotsMax)
          throw new RdsError('SnapshotQuotaExceeded', `A cluster can have at most ${snapshotsMax} snapshots.`)
        draft.snapshots.push(record)
        request.enqueue(draft, 'createSnapshot', record.id)
      })
      return { DBClusterSnapshot: describe(request, record) }
    },
  },
  DeleteDBClusterSnapshot: {
    parameters: [idParameter],
    resources: onSnapshot,
    async run(request) {
      const record = findSnapshot(idOf(request), request.state.snapshots)
      const invalidState = (problem: string): RdsError =>
        new RdsError('InvalidDBClusterSnapshotStateFault', `The snapshot ${record.id} ${problem}.`)
      if (statusOf(record) === 'creating') throw invalidState('is being created')
      if (record.backup !== undefined) {
        const { host } = request
        const isOnOtherMachine = host.machines.others.some(({ entry }) => entry.machine === record.machine)
        if (isReachable(host, record)) await removeBackup(host, record.backup.name)
        else if (isOnOtherMachine)
          throw invalidState(`is in a destination of m${record.machine}. Send the request there`)
        else
          host.log(
            `RDS API: the backup ${record.backup.name} remains in the former destination "${record.destination}"`,
          )
      }
      await request.change((draft) => {
        draft.snapshots = draft.snapshots.filter(
          ({ id, createdMs }) => id !== record.id || createdMs !== record.createdMs,
        )
      })
      return { DBClusterSnapshot: { ...describe(request, record), Status: 'deleted' } }
    },
  },
  DescribeDBClusterSnapshots: {
    parameters: [
      idParameter,
      'DBClusterIdentifier',
      'DbClusterResourceId',
      'SnapshotType',
      'IncludeShared',
      'IncludePublic',
      ...listingParameters,
    ],
    resources: ({ parameters }) => [['cluster-snapshot', parameters.optionalIdentifier(idParameter)]],
    async run(request) {
      const { parameters, state } = request
      const own = {
        DBClusterIdentifier: request.clusterName,
        DbClusterResourceId: request.clusterResourceId,
        SnapshotType: 'manual',
      }
      const isMatch = Object.entries(own).every(([name, value]) =>
        [undefined, value.toLowerCase()].includes(parameters.optionalIdentifier(name)),
      )
      const records = parameters.text(idParameter) ? [findSnapshot(idOf(request), state.snapshots)] : state.snapshots
      const { page, Marker } = pageOf(isMatch ? records : [], parameters, ({ id }) => id, {
        'db-cluster-id': () => request.clusterName,
        'db-cluster-snapshot-id': ({ id }) => id,
        'snapshot-type': () => 'manual',
        engine: () => engine,
      })
      const described = (await verified(request, page)).map((record) => describe(request, record))
      return { DBClusterSnapshots: new NamedList('DBClusterSnapshot', described), Marker }
    },
  },
  DescribeDBClusterSnapshotAttributes: {
    parameters: [idParameter],
    resources: onSnapshot,
    run: (request) => ({
      DBClusterSnapshotAttributesResult: {
        DBClusterSnapshotIdentifier: findSnapshot(idOf(request), request.state.snapshots).id,
        // A snapshot is shared with no other account.
        DBClusterSnapshotAttributes: new NamedList('DBClusterSnapshotAttribute', [
          { AttributeName: 'restore', AttributeValues: [] },
        ]),
      },
    }),
  },
}
